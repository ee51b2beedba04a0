//! The requests that these tests share. Values are random, so that they do not compress.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stele::internals::storage::keys::prefix_end;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
    RequestOp, StatusRequest, TxnRequest,
};
use tonic::{Result, Status};

use crate::support::client::Client;
use crate::support::wait::Wait;

pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The total size of the values in one [`Client::write`].
pub const WRITE_BYTES: usize = 64 << 10;

/// Two value sizes, because the server stores small values with their keys and large ones
/// separately.
pub const SMALL: usize = 512;
pub const LARGE: usize = WRITE_BYTES;

static NOISE: LazyLock<Bytes> =
    LazyLock::new(|| rand::random_iter::<u8>().take(WRITE_BYTES).collect());

impl Client {
    /// Writes one group of keys below `runaway/`. `number` identifies the group.
    pub async fn write(&self, number: usize, value_bytes: usize) -> Result<()> {
        self.write_leased(number, value_bytes, 0).await
    }

    pub async fn write_leased(&self, number: usize, value_bytes: usize, lease: i64) -> Result<()> {
        let op = |at| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("runaway/{number:06}/{at:05}").into(),
                value: NOISE.slice(at..at + value_bytes),
                lease,
                ..PutRequest::default()
            })),
        };
        let request = TxnRequest {
            success: (0..WRITE_BYTES).step_by(value_bytes).map(op).collect(),
            ..TxnRequest::default()
        };
        self.call(request).await.map(drop)
    }

    /// Writes each group of keys until a write fails. Returns how many succeeded, and the error.
    pub async fn fill(
        &self,
        groups: impl Iterator<Item = usize>,
        value_bytes: usize,
    ) -> (usize, Status) {
        for (written, number) in groups.take(10_000).enumerate() {
            if let Err(status) = self.write(number, value_bytes).await {
                return (written, status);
            }
        }
        panic!("no write was refused");
    }

    /// A small put outside `runaway/`. Returns its revision.
    pub async fn put_bystander(&self) -> Result<i64> {
        let request = PutRequest {
            key: "bystander".into(),
            value: NOISE.slice(..SMALL),
            ..PutRequest::default()
        };
        Ok(self.call(request).await?.header.unwrap().revision)
    }

    /// Deletes `runaway/`. Returns the revision.
    pub async fn delete_runaway(&self) -> i64 {
        self.delete_prefix("runaway/").await.unwrap()
    }

    pub async fn delete_prefix(&self, prefix: &str) -> Result<i64> {
        let request = DeleteRangeRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix.as_bytes()).unwrap().into(),
            prev_kv: false,
        };
        let response = self.call(request).await?;
        Ok(response.header.unwrap().revision)
    }

    pub async fn is_leader(&self) -> bool {
        let status = self.call(StatusRequest {}).await.unwrap();
        status.leader == status.header.unwrap().member_id
    }

    pub async fn count_at(&self, revision: i64) -> Result<usize> {
        let request = RangeRequest {
            revision,
            count_only: true,
            ..list()
        };
        Ok(self.call(request).await?.count as usize)
    }

    pub async fn try_compact(&self, revision: i64) -> Result<()> {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.call(request).await.map(drop)
    }

    /// Sends an alarm request for NOSPACE. Returns the member ids of the alarms in the response.
    pub async fn alarm(&self, action: AlarmAction, member_id: u64) -> Vec<u64> {
        let request = AlarmRequest {
            action: action.into(),
            member_id,
            alarm: AlarmType::Nospace.into(),
        };
        let response = self.must(request).await;
        response
            .alarms
            .iter()
            .map(|alarm| alarm.member_id)
            .collect()
    }

    /// Waits until the NOSPACE alarm is raised, or until it is cleared.
    pub async fn wait_for_alarm(&self, is_raised: bool) {
        let wait = Wait::until("the alarm has changed").every_ms(50);
        loop {
            match self.alarm(AlarmAction::Get, 0).await {
                members if members.is_empty() == is_raised => wait.again(members).await,
                _ => return,
            }
        }
    }

    /// Returns how long it took until a write succeeded.
    pub async fn wait_for_room(&self) -> Duration {
        let (wait, begun) = (
            Wait::until("writes work again").every_ms(50),
            Instant::now(),
        );
        while let Err(status) = self.write(0, LARGE).await {
            wait.again(status).await;
        }
        begun.elapsed()
    }
}

pub fn list() -> RangeRequest {
    RangeRequest {
        key: "runaway/".into(),
        range_end: "runaway0".into(),
        ..RangeRequest::default()
    }
}
