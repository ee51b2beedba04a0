//! Keys whose values follow from their names. The values do not compress, so a test can find them
//! in a member's files.

use bytes::Bytes;
use rand::Rng as _;
use stele::proto::client::etcdserverpb::{RangeRequest, TxnRequest};

use crate::plan::UNRECORDED;
use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::requests::{get_request, op, txn_request};
use crate::support::settings::random;

/// Sets with different `value_bytes` share no key.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub count: usize,
    pub value_bytes: usize,
}

pub const IN_TABLES: Keys = Keys {
    count: 400,
    value_bytes: 300,
};
pub const IN_BLOBS: Keys = Keys {
    count: 100,
    value_bytes: 3_000,
};

impl Keys {
    /// The number of a key whose block no read of another set touches.
    pub fn middle(self) -> usize {
        self.count / 2
    }

    pub fn key(self, number: usize) -> Bytes {
        format!("{UNRECORDED}{}/{number:08}", self.value_bytes).into()
    }

    pub fn value(self, number: usize) -> Bytes {
        let mut value = vec![0; self.value_bytes];
        random(((self.value_bytes as u64) << 32) | number as u64).fill(&mut value[..]);
        value.into()
    }

    pub fn put_request(self, numbers: impl IntoIterator<Item = usize>) -> TxnRequest {
        let put = |number| op(&Change::put(self.key(number), self.value(number), 0));
        txn_request(numbers.into_iter().map(put))
    }

    pub fn list_request(self) -> RangeRequest {
        RangeRequest {
            range_end: self.key(self.count),
            ..get_request(self.key(0))
        }
    }

    pub async fn write(self, client: &Client) {
        // Within the default limits on a request's size and operations.
        let batch = (1_000_000 / self.value_bytes).min(100);
        for first in (0..self.count).step_by(batch) {
            client
                .must(self.put_request(first..self.count.min(first + batch)))
                .await;
        }
    }

    /// Panics unless a linearizable list returns each key with its value.
    pub async fn check(self, client: &Client) {
        let kvs = client.must(self.list_request()).await.kvs;
        assert_eq!(kvs.len(), self.count, "keys are lost");
        for (number, kv) in kvs.iter().enumerate() {
            assert_eq!(kv.key, self.key(number));
            assert!(
                kv.value == self.value(number),
                "{:?} has a wrong value",
                kv.key
            );
        }
    }
}

/// Writes [`IN_TABLES`] and [`IN_BLOBS`].
pub async fn write_both(client: &Client) {
    IN_TABLES.write(client).await;
    IN_BLOBS.write(client).await;
}

pub async fn check_both(client: &Client) {
    IN_TABLES.check(client).await;
    IN_BLOBS.check(client).await;
}
