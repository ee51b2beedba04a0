//! Script commands for the Lock and Election services, whose calls can block.
//!
//! ```text
//! lock NAME [lease=]     unlock KEY
//! campaign NAME VALUE [lease=]
//! proclaim NAME VALUE [rev= nobody]     both use the leader key of the last campaign;
//! resign NAME [rev= nobody]             rev= changes its revision, nobody omits it
//! leader NAME
//! begin CALL lock|campaign ...          runs in the background
//! finish CALL            waits for its answer
//! waits CALL             prints whether it is still blocked after 400 ms
//! abandon CALL           cancels the call
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stele::proto::client::v3electionpb::election_client::ElectionClient;
use stele::proto::client::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use stele::proto::client::v3lockpb::lock_client::LockClient;
use stele::proto::client::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::script::ScriptError;
use crate::show::{self, Names};
use crate::words::{Arguments, Word, shown};

/// A call without a response after this time counts as blocked.
const SILENCE: Duration = Duration::from_millis(400);
/// A response that takes longer is reported as missing.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// The response of a call that can block.
enum Acquired {
    Lock(LockResponse),
    Campaign(CampaignResponse),
}

type Call = JoinHandle<Result<Acquired, Status>>;

/// The state of a script's locks and elections.
#[derive(Default)]
pub(crate) struct Contenders {
    calls: BTreeMap<String, Call>,
    leaders: BTreeMap<Bytes, LeaderKey>,
}

impl Contenders {
    /// Runs one command. Returns `None` if the command is not from this file.
    pub(crate) async fn run(
        &mut self,
        verb: &str,
        words: &[Word],
        channel: Channel,
        metadata: &mut MetadataMap,
        names: &mut Names,
    ) -> Result<Option<Vec<String>>, ScriptError> {
        let mut given = Arguments::new(words, &["lease", "rev", "nobody"]);
        let lines = match verb {
            "begin" => {
                let name = given.need("name of the call")?.text()?.to_owned();
                let kind = given.need("lock or campaign")?.text()?.to_owned();
                let call = begin(&kind, &words[2..], channel, metadata)?;
                self.calls.insert(name, call);
                return Ok(Some(Vec::new()));
            }
            "lock" | "campaign" => {
                let call = begin(verb, words, channel, metadata)?;
                return self.finish(call, names).await.map(Some);
            }
            "finish" => {
                let call = self.take(&mut given)?;
                self.finish(call, names).await?
            }
            "waits" => {
                tokio::time::sleep(SILENCE).await;
                let name = given.need("name of the call")?;
                let call = self.calls.get(name.text()?);
                let call = call.ok_or_else(|| ScriptError::new("no such call"))?;
                vec![
                    if call.is_finished() {
                        "answered"
                    } else {
                        "waits"
                    }
                    .to_owned(),
                ]
            }
            "abandon" => {
                self.take(&mut given)?.abort();
                Vec::new()
            }
            "unlock" => {
                let key = given.need("key")?.bytes;
                let request = request(UnlockRequest { key }, metadata);
                let answer = LockClient::new(channel).unlock(request).await;
                lines(answer.map(|answer| vec![names.header(answer.into_inner().header.as_ref())]))
            }
            _ => match self
                .elect(verb, &mut given, channel, metadata, names)
                .await?
            {
                Some(lines) => lines,
                None => return Ok(None),
            },
        };
        given.done()?;
        Ok(Some(lines))
    }

    async fn elect(
        &mut self,
        verb: &str,
        given: &mut Arguments,
        channel: Channel,
        metadata: &mut MetadataMap,
        names: &mut Names,
    ) -> Result<Option<Vec<String>>, ScriptError> {
        let mut client = ElectionClient::new(channel);
        let answer = match verb {
            "leader" => {
                let name = given.need("name")?.bytes;
                let request = request(LeaderRequest { name }, metadata);
                let answer = client.leader(request).await;
                answer.map(|answer| leader(names, &answer.into_inner()))
            }
            "proclaim" => {
                let name = given.need("name")?.bytes;
                let value = given.need("value")?.bytes;
                let leader = self.leader_key(&name, given)?;
                let request = request(ProclaimRequest { leader, value }, metadata);
                let answer = client.proclaim(request).await;
                answer.map(|answer| vec![names.header(answer.into_inner().header.as_ref())])
            }
            "resign" => {
                let name = given.need("name")?.bytes;
                let leader = self.leader_key(&name, given)?;
                let request = request(ResignRequest { leader }, metadata);
                let answer = client.resign(request).await;
                answer.map(|answer| vec![names.header(answer.into_inner().header.as_ref())])
            }
            _ => return Ok(None),
        };
        Ok(Some(lines(answer)))
    }

    fn leader_key(
        &self,
        name: &Bytes,
        given: &mut Arguments,
    ) -> Result<Option<LeaderKey>, ScriptError> {
        if given.flag("nobody") {
            return Ok(None);
        }
        let known = self.leaders.get(name).cloned();
        let mut leader = known.ok_or_else(|| ScriptError::new("nobody has won that election"))?;
        match given.number("rev")? {
            0 => {}
            revision => leader.rev = revision,
        }
        Ok(Some(leader))
    }

    fn take(&mut self, given: &mut Arguments) -> Result<Call, ScriptError> {
        let name = given.need("name of the call")?;
        let call = self.calls.remove(name.text()?);
        call.ok_or_else(|| ScriptError::new("no such call"))
    }

    async fn finish(&mut self, call: Call, names: &mut Names) -> Result<Vec<String>, ScriptError> {
        let Ok(ended) = timeout(TIME_LIMIT, call).await else {
            return Ok(vec!["no answer came".to_owned()]);
        };
        let ended = ended.map_err(|error| ScriptError::new(format!("the call: {error}")))?;
        Ok(lines(ended.map(|turn| match turn {
            Acquired::Lock(answer) => {
                let header = names.header(answer.header.as_ref());
                vec![format!("{header} key={}", key(names, &answer.key))]
            }
            Acquired::Campaign(answer) => {
                let header = names.header(answer.header.as_ref());
                let Some(leader) = answer.leader else {
                    return vec![format!("{header} no leader")];
                };
                let text = format!(
                    "{header} name={} key={} created={} lease={}",
                    shown(&leader.name),
                    key(names, &leader.key),
                    leader.rev,
                    names.lease(leader.lease)
                );
                self.leaders.insert(leader.name.clone(), leader);
                vec![text]
            }
        })))
    }
}

fn begin(
    kind: &str,
    words: &[Word],
    channel: Channel,
    metadata: &mut MetadataMap,
) -> Result<Call, ScriptError> {
    let mut given = Arguments::new(words, &["lease"]);
    let name = given.need("name")?.bytes;
    let lease = given.number("lease")?;
    let call = match kind {
        "lock" => {
            let request = request(LockRequest { name, lease }, metadata);
            tokio::spawn(async move {
                let answer = LockClient::new(channel).lock(request).await?;
                Ok(Acquired::Lock(answer.into_inner()))
            })
        }
        "campaign" => {
            let value = given.need("value")?.bytes;
            let request = request(CampaignRequest { name, lease, value }, metadata);
            tokio::spawn(async move {
                let answer = ElectionClient::new(channel).campaign(request).await?;
                Ok(Acquired::Campaign(answer.into_inner()))
            })
        }
        other => return Err(ScriptError::new(format!("{other} does not wait"))),
    };
    given.done()?;
    Ok(call)
}

fn request<T>(message: T, metadata: &mut MetadataMap) -> Request<T> {
    let mut request = Request::new(message);
    *request.metadata_mut() = std::mem::take(metadata);
    request
}

fn lines(answer: Result<Vec<String>, Status>) -> Vec<String> {
    answer.unwrap_or_else(|status| vec![show::error(&status)])
}

/// A lock or election key ends with its lease ID, which the server may have chosen.
fn key(names: &mut Names, key: &[u8]) -> String {
    let text = shown(key);
    let Some((name, lease)) = text.rsplit_once('/') else {
        return text;
    };
    let Ok(id) = i64::from_str_radix(lease, 16) else {
        return text;
    };
    // Scripts choose small lease IDs.
    if id > i64::from(u32::MAX) {
        names.name_lease(id);
        return format!("{name}/{}", names.lease(id));
    }
    text
}

pub(crate) fn leader(names: &mut Names, response: &LeaderResponse) -> Vec<String> {
    let header = names.header(response.header.as_ref());
    let pair = response.kv.as_ref();
    vec![format!(
        "{header} {}",
        pair.map_or("nobody".to_owned(), |pair| names.key_value(pair))
    )]
}
