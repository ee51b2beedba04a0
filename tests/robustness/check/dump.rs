//! Reads a member's keys and events, to compare them with the history when the trial ends.

use stele::proto::client::mvccpb::{Event, KeyValue};

use crate::support::client::Client;
use crate::support::history::{History, revision_of};
use crate::support::read_back;

pub struct Dump {
    pub revision: i64,
    after: i64,
    events: Vec<Event>,
    /// All keys at the latest revision and at some earlier ones.
    lists: Vec<(i64, Vec<KeyValue>)>,
}

impl Dump {
    /// Reads all revisions greater than the argument `after`, which must not be a compacted
    /// revision.
    pub async fn read(client: &Client, after: i64) -> Result<Dump, String> {
        let (revision, kvs) = read_back::everything(client, 0).await?;
        if revision < after {
            return Err(format!("the revision fell from {after} to {revision}"));
        }
        let mut lists = vec![(revision, kvs)];
        for _ in 0..3 {
            let past = rand::random_range(after..=revision);
            lists.push((past, read_back::everything(client, past).await?.1));
        }
        let mut events = read_back::events(client, after, revision).await?;
        // Drop newer events, because a lease may have expired since the keys were read.
        events.retain(|event| revision_of(event) <= revision);
        Ok(Dump {
            revision,
            after,
            events,
            lists,
        })
    }

    /// If `may_lack_previous` is true, events may come without their previous values.
    pub fn check(&self, history: &History, may_lack_previous: bool) -> Result<(), String> {
        for (revision, kvs) in &self.lists {
            if !history.list(*revision).eq(kvs) {
                return Err(format!("wrong keys at revision {revision}"));
            }
        }
        let mut found = self.events.iter().cloned();
        for expected in (self.after + 1..=self.revision).flat_map(|at| history.events(at)) {
            let mut event = found.next().unwrap_or_default();
            if may_lack_previous {
                event.prev_kv = event.prev_kv.or(expected.prev_kv.clone());
            }
            if event != *expected {
                return Err(format!("found {event:?} instead of {expected:?}"));
            }
        }
        found
            .next()
            .map_or(Ok(()), |event| Err(format!("found an extra {event:?}")))
    }
}
