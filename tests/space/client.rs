//! The requests that these tests share. Values are random, so that they do not compress.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
    RequestOp, StatusRequest, TxnRequest,
};
use stele::storage::keys::prefix_end;
use tonic::{Result, Status};

use crate::support::client::Clients;
use crate::support::process::Server;

pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The total size of the values in one [`Client::write`].
pub const WRITE_BYTES: usize = 64 << 10;

/// Two value sizes, because the server stores small values with their keys and large ones
/// separately.
pub const SMALL: usize = 512;
pub const LARGE: usize = WRITE_BYTES;

static NOISE: LazyLock<Bytes> =
    LazyLock::new(|| rand::random_iter::<u8>().take(WRITE_BYTES).collect());

/// The clients of a server, and the token of their user.
pub struct Client(pub Clients, Option<String>);

impl Client {
    pub fn of(server: &Server) -> Client {
        Client(server.clients(), None)
    }

    pub fn with_token(self, token: String) -> Client {
        Client(self.0, Some(token))
    }

    fn signed<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = &self.1 {
            request
                .metadata_mut()
                .insert("token", token.parse().unwrap());
        }
        request
    }

    /// Writes one group of keys below `runaway/`. `number` identifies the group.
    pub async fn write(&mut self, number: usize, value_bytes: usize) -> Result<()> {
        let op = |at| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("runaway/{number:06}/{at:05}").into(),
                value: NOISE.slice(at..at + value_bytes),
                ..PutRequest::default()
            })),
        };
        let request = TxnRequest {
            success: (0..WRITE_BYTES).step_by(value_bytes).map(op).collect(),
            ..TxnRequest::default()
        };
        self.0.kv.clone().txn(self.signed(request)).await.map(drop)
    }

    /// Writes each group of keys until a write fails. Returns how many succeeded, and the error.
    pub async fn fill(
        &mut self,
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
    pub async fn put(&mut self) -> Result<i64> {
        let request = PutRequest {
            key: "bystander".into(),
            value: NOISE.slice(..SMALL),
            ..PutRequest::default()
        };
        self.try_put(request).await
    }

    pub async fn try_put(&mut self, request: PutRequest) -> Result<i64> {
        let response = self.0.kv.clone().put(self.signed(request)).await?;
        Ok(response.into_inner().header.unwrap().revision)
    }

    /// Deletes `runaway/`. Returns the revision.
    pub async fn delete(&mut self) -> i64 {
        self.delete_prefix("runaway/").await.unwrap()
    }

    pub async fn delete_prefix(&mut self, prefix: &str) -> Result<i64> {
        let request = DeleteRangeRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix.as_bytes()).unwrap().into(),
            prev_kv: false,
        };
        let response = self.0.kv.clone().delete_range(self.signed(request)).await?;
        Ok(response.into_inner().header.unwrap().revision)
    }

    pub async fn is_leader(&mut self) -> bool {
        let status = self.0.maintenance.status(StatusRequest {}).await;
        let status = status.unwrap().into_inner();
        status.leader == status.header.unwrap().member_id
    }

    pub async fn count_at(&mut self, revision: i64) -> Result<usize> {
        let request = RangeRequest {
            revision,
            count_only: true,
            ..list()
        };
        Ok(self
            .0
            .kv
            .clone()
            .range(self.signed(request))
            .await?
            .into_inner()
            .count as usize)
    }

    pub async fn compact(&mut self, revision: i64) -> Result<()> {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.0
            .kv
            .clone()
            .compact(self.signed(request))
            .await
            .map(drop)
    }

    /// Sends an alarm request for NOSPACE. Returns the member ids of the alarms in the response.
    pub async fn alarm(&mut self, action: AlarmAction, member_id: u64) -> Vec<u64> {
        let request = AlarmRequest {
            action: action.into(),
            member_id,
            alarm: AlarmType::Nospace.into(),
        };
        let response = self
            .0
            .maintenance
            .clone()
            .alarm(self.signed(request))
            .await
            .unwrap()
            .into_inner();
        response
            .alarms
            .iter()
            .map(|alarm| alarm.member_id)
            .collect()
    }

    pub async fn wait_for_room(&mut self) -> Duration {
        eventually("writes work again", async || {
            self.write(0, LARGE).await.is_ok()
        })
        .await
    }
}

pub fn list() -> RangeRequest {
    RangeRequest {
        key: "runaway/".into(),
        range_end: "runaway0".into(),
        ..RangeRequest::default()
    }
}

/// Returns how long it took until the condition was true.
pub async fn eventually(claim: &str, mut condition: impl AsyncFnMut() -> bool) -> Duration {
    let begun = Instant::now();
    while !condition().await {
        assert!(
            begun.elapsed().as_secs() < 60,
            "timed out waiting until {claim}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    begun.elapsed()
}
