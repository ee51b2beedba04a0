//! Eight clients that write without a pause and remember each acknowledged put.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use stele::proto::client::etcdserverpb::{HashKvRequest, RangeRequest};
use tokio::task::JoinSet;

use crate::support::process::Server;
use crate::support::requests::{get_request, put_request};
use crate::support::wait::{PAUSE, Wait};

/// Keys with the revisions of their puts.
pub type Acknowledged = Vec<(Bytes, i64)>;

/// The clients stop when this is dropped.
pub struct Writers {
    acknowledged: Arc<Mutex<Acknowledged>>,
    _tasks: JoinSet<()>,
}

impl Writers {
    pub fn start(members: &[Server], max_value_bytes: usize) -> Writers {
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for member in members.iter().cycle().take(8) {
            let (client, acknowledged) = (member.client(), acknowledged.clone());
            tasks.spawn(async move {
                loop {
                    let key = Bytes::from(format!("{:016x}", rand::random::<u64>()));
                    let value = key.repeat(rand::random_range(0..=max_value_bytes) / key.len());
                    match client.call(put_request(&key, &value.into(), 0)).await {
                        Ok(response) => {
                            let revision = response.header.unwrap().revision;
                            acknowledged.lock().unwrap().push((key, revision));
                        }
                        Err(_) => tokio::time::sleep(PAUSE).await,
                    }
                }
            });
        }
        Writers {
            acknowledged,
            _tasks: tasks,
        }
    }

    /// Waits until this many more puts are acknowledged.
    pub async fn wait_for(&self, puts: usize) {
        let count = || self.acknowledged.lock().unwrap().len();
        let goal = count() + puts;
        let wait = Wait::until("more puts are acknowledged").every_ms(2);
        while count() < goal {
            wait.again((count(), goal)).await;
        }
    }

    pub fn acknowledged(&self) -> Acknowledged {
        self.acknowledged.lock().unwrap().clone()
    }
}

pub async fn check_acknowledged(server: &Server, acknowledged: &Acknowledged) {
    let all = RangeRequest {
        range_end: "\0".into(),
        keys_only: true,
        ..get_request("\0")
    };
    let found = server.client().call(all).await.unwrap();
    let found: HashMap<_, _> = found
        .kvs
        .iter()
        .map(|kv| (&kv.key, kv.mod_revision))
        .collect();
    for (key, revision) in acknowledged {
        assert_eq!(found.get(key), Some(revision), "{key:?}");
    }
}

#[derive(Debug, PartialEq)]
pub struct Summary {
    pub cluster_and_member: (u64, u64),
    pub revision: i64,
    pub hash: u32,
}

/// Calls HashKV at `revision`. 0 selects the latest revision.
pub async fn summary(server: &Server, revision: i64) -> Summary {
    let client = server.client();
    // Do a linearizable read first, because HashKV does not wait for committed entries to be
    // applied.
    client.call(get_request("any")).await.unwrap();
    let response = client.call(HashKvRequest { revision });
    let response = response.await.unwrap();
    let header = response.header.unwrap();
    Summary {
        cluster_and_member: (header.cluster_id, header.member_id),
        revision: header.revision,
        hash: response.hash,
    }
}
