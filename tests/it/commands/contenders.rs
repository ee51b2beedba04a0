//! The commands that the scripts in `tests/scripts` use for the Lock and Election services, whose
//! calls can block.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use stele::proto::client::v3electionpb::election_client::ElectionClient;
use stele::proto::client::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use stele::proto::client::v3lockpb::lock_client::LockClient;
use stele::proto::client::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use crate::session::Session;
use crate::show::Names;
use crate::words::{Arguments, shown};

/// A call counts as blocked if it has received no response within this time.
const SILENCE: Duration = Duration::from_millis(400);
/// A response that takes longer than this is reported as missing.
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

impl Session {
    /// Runs the commands for calls that can block.
    pub(crate) async fn contend(
        &mut self,
        verb: &str,
        given: &mut Arguments,
    ) -> Result<Vec<String>> {
        if verb == "lock" || verb == "campaign" {
            let call = self.begin(verb, given)?;
            return Ok(vec![self.finish(call).await?]);
        }
        let name = given.text()?;
        let call = match verb {
            "begin" => self.begin(&given.text()?, given)?,
            _ => self
                .contenders
                .calls
                .remove(&name)
                .context("no such call")?,
        };
        let mut printed = Vec::new();
        match verb {
            "finish" => return Ok(vec![self.finish(call).await?]),
            "abandon" => call.abort(),
            "waits" => {
                tokio::time::sleep(SILENCE).await;
                let is_done = call.is_finished();
                printed.push(if is_done { "answered" } else { "waits" }.to_owned());
            }
            _ => {}
        }
        self.contenders.calls.insert(name, call);
        Ok(printed)
    }

    /// Runs the commands that concern the current holder of a lock or leadership.
    pub(crate) async fn hold(&mut self, verb: &str, given: &mut Arguments) -> Result<Vec<String>> {
        let mut client = ElectionClient::new(self.channel.clone());
        let name = given.need()?.bytes;
        let header = match verb {
            "unlock" => {
                let request = self.request(UnlockRequest { key: name });
                let mut client = LockClient::new(self.channel.clone());
                client.unlock(request).await?.get_ref().header
            }
            "leader" => {
                let response = client.leader(self.request(LeaderRequest { name })).await?;
                return Ok(self.names.election(response.get_ref()));
            }
            "proclaim" => {
                let (value, leader) = (given.need()?.bytes, self.leader_key(&name, given)?);
                let request = self.request(ProclaimRequest { leader, value });
                client.proclaim(request).await?.get_ref().header
            }
            _ => {
                let leader = self.leader_key(&name, given)?;
                let request = self.request(ResignRequest { leader });
                client.resign(request).await?.get_ref().header
            }
        };
        Ok(vec![self.names.header(header)])
    }

    fn leader_key(&self, name: &Bytes, given: &mut Arguments) -> Result<Option<LeaderKey>> {
        if given.flag("nobody") {
            return Ok(None);
        }
        let known = self.contenders.leaders.get(name).cloned();
        let mut leader = known.context("no campaign has won this election")?;
        if let Some(revision) = given.value("rev")? {
            leader.rev = revision.number()?;
        }
        Ok(Some(leader))
    }

    fn begin(&mut self, kind: &str, given: &mut Arguments) -> Result<Call> {
        let channel = self.channel.clone();
        let (name, lease) = (given.need()?.bytes, given.number("lease")?);
        Ok(match kind {
            "lock" => {
                let request = self.request_without_timeout(LockRequest { name, lease });
                tokio::spawn(async move {
                    let response = LockClient::new(channel).lock(request).await?;
                    Ok(Acquired::Lock(response.into_inner()))
                })
            }
            "campaign" => {
                let value = given.need()?.bytes;
                let request = self.request_without_timeout(CampaignRequest { name, lease, value });
                tokio::spawn(async move {
                    let response = ElectionClient::new(channel).campaign(request).await?;
                    Ok(Acquired::Campaign(response.into_inner()))
                })
            }
            other => bail!("expected lock or campaign, not {other}"),
        })
    }

    async fn finish(&mut self, call: Call) -> Result<String> {
        let Ok(joined) = timeout(TIME_LIMIT, call).await else {
            return Ok("timed out".to_owned());
        };
        let names = &mut self.names;
        Ok(match joined?? {
            Acquired::Lock(response) => {
                let header = names.header(response.header);
                format!("{header} key={}", key(names, &response.key))
            }
            Acquired::Campaign(response) => {
                let header = names.header(response.header);
                let leader = response.leader.context("the response has no leader key")?;
                let (name, key) = (shown(&leader.name), key(names, &leader.key));
                let (created, lease) = (leader.rev, names.lease(leader.lease));
                self.contenders.leaders.insert(leader.name.clone(), leader);
                format!("{header} name={name} key={key} created={created} lease={lease}")
            }
        })
    }
}

/// Formats a lock or election key. The key ends with a lease ID, which is replaced by a name if the
/// server chose it.
fn key(names: &mut Names, key: &[u8]) -> String {
    let text = shown(key);
    let Some((name, lease)) = text.rsplit_once('/') else {
        return text;
    };
    let Ok(id) = i64::from_str_radix(lease, 16) else {
        return text;
    };
    // Scripts choose only small lease IDs, so a large ID came from the server.
    if id > i64::from(u32::MAX) {
        names.name_lease(id);
        return format!("{name}/{}", names.lease(id));
    }
    text
}
