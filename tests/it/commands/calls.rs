//! Script commands for the KV, Lease, Maintenance and Cluster services.

use anyhow::Result;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DowngradeRequest, HashKvRequest,
    HashRequest, LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberListRequest, MoveLeaderRequest, RangeResponse, StatusRequest,
};

use crate::commands::requests;
use crate::script::Line;
use crate::session::Session;
use crate::show;
use crate::support::requests::get_request;
use crate::words::{Arguments, Word, choice};

impl Session {
    pub(crate) async fn key_value(
        &mut self,
        verb: &str,
        words: &[Word],
        line: &Line,
    ) -> Result<Vec<String>> {
        let mut kv = self.client().kv();
        Ok(match verb {
            "get" => {
                let (message, wanted) = requests::range(words)?;
                let response = kv.range(self.request(message)).await?.into_inner();
                let header = self.names.header(response.header);
                show::range(&header, &response, &self.names, wanted.brief)
            }
            "put" => {
                let request = self.request(requests::put(words)?);
                let response = kv.put(request).await?.into_inner();
                show::put(&self.names.header(response.header), &response, &self.names)
            }
            "del" => {
                let request = self.request(requests::delete(words)?);
                let response = kv.delete_range(request).await?.into_inner();
                show::delete(&self.names.header(response.header), &response, &self.names)
            }
            "txn" => {
                let request = self.request(requests::txn(&line.children)?);
                let response = kv.txn(request).await?.into_inner();
                show::txn(&self.names.header(response.header), &response, &self.names)
            }
            _ => self.range_stream(words, &line.children).await?,
        })
    }

    /// Merges the messages of a `RangeStream` as a client would. Checks that only the last message
    /// has a header, `more` or `count`. The commands in `meanwhile` run after the first message.
    async fn range_stream(
        &mut self,
        words: &[Word],
        mut meanwhile: &[Line],
    ) -> Result<Vec<String>> {
        let (message, wanted) = requests::range(words)?;
        let request = self.request(message);
        let mut stream = self.client().kv().range_stream(request).await?.into_inner();
        let (mut merged, mut messages, mut lines) = (RangeResponse::default(), 0, Vec::new());
        while let Some(message) = stream.message().await.transpose() {
            let part = match message {
                Ok(part) => part.range_response.unwrap_or_default(),
                Err(status) => return Ok([lines, vec![show::error(&status)]].concat()),
            };
            if merged.header.is_some() || merged.more || merged.count != 0 {
                lines.push("FAULT: header, more or count before the last message".to_owned());
            }
            (merged.header, merged.more, merged.count) = (part.header, part.more, part.count);
            merged.kvs.extend(part.kvs);
            messages += 1;
            for line in std::mem::take(&mut meanwhile) {
                let printed = Box::pin(self.run(line)).await?;
                lines.extend(show::labelled("  meanwhile", printed));
            }
        }
        let header = self.names.header(merged.header);
        lines.extend(show::range(&header, &merged, &self.names, wanted.brief));
        match messages {
            _ if !wanted.parts => {}
            1 => lines.push("  in one message".to_owned()),
            _ => lines.push("  in several messages".to_owned()),
        }
        Ok(lines)
    }

    pub(crate) async fn lease(&mut self, verb: &str, given: &mut Arguments) -> Result<Vec<String>> {
        let mut client = self.client().lease();
        let text = match verb {
            "grant" => {
                let (ttl, id) = (given.need()?.number()?, given.number("id")?);
                let request = self.request(LeaseGrantRequest { ttl, id });
                let response = client.lease_grant(request).await?.into_inner();
                // If the server chose the ID, print a name such as `$lease1` instead. An invalid ID
                // gets no name, so the output differs from the recording and the script fails.
                if id == 0 && response.id > 0 {
                    self.names.name_lease(response.id);
                }
                let header = self.names.header(response.header);
                let id = self.names.lease(response.id);
                format!("{header} id={id} ttl={}{}", response.ttl, response.error)
            }
            "revoke" => {
                let id = given.need()?.number()?;
                let call = client.lease_revoke(self.request(LeaseRevokeRequest { id }));
                self.names.header(call.await?.get_ref().header)
            }
            "ttl" => {
                let (id, keys) = (given.need()?.number()?, given.flag("keys"));
                let request = self.request(LeaseTimeToLiveRequest { id, keys });
                let response = client.lease_time_to_live(request).await?.into_inner();
                show::time_to_live(&response, &mut self.names)
            }
            _ => {
                let request = self.request(LeaseLeasesRequest {});
                let response = client.lease_leases(request).await?.into_inner();
                let mut text = self.names.header(response.header);
                for lease in &response.leases {
                    text += &format!(" {}", self.names.lease(lease.id));
                }
                text
            }
        };
        Ok(vec![text])
    }

    pub(crate) async fn storage(
        &mut self,
        verb: &str,
        given: &mut Arguments,
    ) -> Result<Vec<String>> {
        let mut client = self.client().maintenance();
        let text = match verb {
            "compact" => {
                let (revision, physical) = (given.need()?.number()?, given.flag("physical"));
                let request = self.request(CompactionRequest { revision, physical });
                let response = self.client().kv().compact(request).await?;
                self.names.header(response.get_ref().header)
            }
            "hashkv" => {
                let revision = given.next().map_or(Ok(0), |word| word.number())?;
                let request = self.request(HashKvRequest { revision });
                let response = client.hash_kv(request).await?.into_inner();
                let header = self.names.header(response.header);
                format!(
                    "{header} hash={} compact_revision={} hash_revision={}",
                    response.hash, response.compact_revision, response.hash_revision
                )
            }
            "hash" => {
                let request = self.request(HashRequest {});
                let response = client.hash(request).await?.into_inner();
                let compared = match self.last_hash.replace(response.hash) {
                    None => "first",
                    Some(before) if before == response.hash => "same as before",
                    Some(_) => "not as before",
                };
                format!("{} hash: {compared}", self.names.header(response.header))
            }
            _ => {
                let call = client.defragment(self.request(DefragmentRequest {}));
                self.names.header(call.await?.get_ref().header)
            }
        };
        Ok(vec![text])
    }

    pub(crate) async fn cluster(
        &mut self,
        verb: &str,
        given: &mut Arguments,
    ) -> Result<Vec<String>> {
        let mut client = self.client().maintenance();
        Ok(match verb {
            "status" => {
                let response = client.status(self.request(StatusRequest {})).await?;
                self.names.status(response.get_ref())
            }
            "alarm" => {
                let mut message = AlarmRequest {
                    action: choice(&given.text()?, &["get", "activate", "deactivate"])?,
                    ..AlarmRequest::default()
                };
                if let Some(word) = given.next() {
                    message.alarm = choice(word.text()?, &show::ALARMS)?;
                }
                if let Some(word) = given.value("member")? {
                    message.member_id = self.member_id(word).await?;
                }
                let response = client.alarm(self.request(message)).await?;
                self.names.alarms(response.get_ref())
            }
            "downgrade" => {
                let action = choice(&given.text()?, &["validate", "enable", "cancel"])?;
                let version = String::from_utf8(given.bytes().into())?;
                let request = self.request(DowngradeRequest { action, version });
                let response = client.downgrade(request).await?.into_inner();
                let header = self.names.header(response.header);
                vec![format!("{header} version={}", response.version)]
            }
            "move_leader" => {
                let target_id = self.member_id(given.need()?).await?;
                let call = client.move_leader(self.request(MoveLeaderRequest { target_id }));
                vec![self.names.header(call.await?.get_ref().header)]
            }
            _ => {
                let linearizable = given.flag("linearizable");
                let request = self.request(MemberListRequest { linearizable });
                let response = self.client().cluster().member_list(request).await?;
                self.names.members(response.get_ref())
            }
        })
    }

    /// Parses a member ID, which is a number or `self`. `self` means the member that the script
    /// talks to. If no response has included that member's ID yet, this sends a request to learn
    /// it.
    async fn member_id(&mut self, word: Word) -> Result<u64> {
        if word.bytes != "self" {
            return Ok(word.number()?.cast_unsigned());
        }
        if self.names.member_id == 0 {
            let response = self.client().kv().range(get_request("probe")).await?;
            self.names.header(response.get_ref().header);
        }
        Ok(self.names.member_id)
    }

    pub(crate) async fn call(&mut self, path: String) -> Result<Vec<String>> {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await?;
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        client.unary(self.request(()), path.parse()?, codec).await?;
        Ok(vec!["ok".to_owned()])
    }
}
