//! Asks the members over their client URLs, and imports one snapshot into a temporary directory.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::timeout;
use tonic::body::Body;

use super::facts::{ClusterFacts, MemberFacts, TrialFault, TrialImport, V2Api};
use crate::cli::client::error::CallError;
use crate::cli::client::save::{download, private_dir};
use crate::cli::client::{ClientOptions, Connector, Link, convert};
use crate::cli::print::rounded_bytes;
use crate::formats::snapshot::{self, FileError, RestoreError, SnapshotFile};
use crate::limits::tasks;
use crate::net::Url;
use crate::node::comparable_hash;
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{
    AlarmRequest, HashKvRequest, Member, MemberListRequest, RangeRequest, StatusRequest,
    StatusResponse,
};
use crate::state::machine::release::Release;
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, MIN_FREE_BYTES, Settings, free_bytes};

/// Limit on a question that a healthy member answers at once.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Limit on computing a hash, for which a member reads its whole database.
const HASH_LIMIT: Duration = Duration::from_secs(300);

/// Limit on an HTTP response. etcd's metrics take about 200 kB.
const MAX_PAGE_BYTES: usize = 16 << 20;

/// Collects the facts of the cluster that `link` leads to.
pub(super) async fn examine(
    client: &ClientOptions,
    connector: &Connector,
    link: Link,
) -> Result<ClusterFacts, CallError> {
    let request = MemberListRequest { linearizable: true };
    let list = ClusterClient::new(link.clone()).member_list(request).await;
    let list = list?.into_inner();
    let mut maintenance = MaintenanceClient::new(link.clone());
    let alarms = answer(ANSWER_LIMIT, maintenance.alarm(AlarmRequest::default())).await;
    let alarms = alarms.map_err(String::from).map(|response| {
        let names = response
            .alarms
            .iter()
            .map(|each| each.alarm().as_str_name());
        names.map(str::to_owned).collect()
    });
    let trial = try_import(link).await;
    let members = list.members.iter().map(|member| {
        let asked = AskedMember {
            client,
            connector,
            member,
        };
        asked.examine(trial.as_ref().ok())
    });
    Ok(ClusterFacts {
        id: list.header.map_or(0, |header| header.cluster_id),
        members: join_all(members).await,
        alarms,
        trial,
    })
}

async fn answer<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CallError> {
    let response = timeout(limit, call).await;
    let response = response.map_err(|_| CallError::other("no answer"))?;
    Ok(response?.into_inner())
}

async fn status(link: Link) -> Result<StatusResponse, CallError> {
    answer(
        ANSWER_LIMIT,
        MaintenanceClient::new(link).status(StatusRequest {}),
    )
    .await
}

async fn try_import(link: Link) -> Result<TrialImport, TrialFault> {
    let dir = private_dir().map_err(not_tried)?;
    // The snapshot, the state and a sort take up to four times the database's size. A member may
    // share this disk, so never fill it.
    let database_bytes = status(link.clone()).await.map_err(not_tried)?.db_size;
    let needed_bytes = database_bytes
        .unsigned_abs()
        .saturating_mul(4)
        .saturating_add(MIN_FREE_BYTES);
    if free_bytes(dir.path()) < needed_bytes {
        let needed = rounded_bytes(needed_bytes);
        return Err(not_tried(format!("TMPDIR has less than {needed} free")));
    }
    let path = dir.path().join("snapshot");
    let file = File::create(&path).map_err(not_tried)?;
    download(link, file, None).await.map_err(not_tried)?;
    // Import on another thread, so that the connection's keep-alive pings go on.
    let importing = tasks::spawn_blocking(move || import(&path, dir.path()));
    importing.await.map_err(not_tried)?
}

fn import(path: &Path, dir: &Path) -> Result<TrialImport, TrialFault> {
    let refused = |error| match error {
        FileError::Io(error) => not_tried(error),
        error => TrialFault::Refused(error.to_string()),
    };
    let file = SnapshotFile::open(path, true).map_err(refused)?;
    let rows = snapshot::ClusterRows::read(&file).map_err(refused)?;
    rows.check_schema().map_err(TrialFault::Refused)?;
    let engine =
        Arc::new(Engine::open(&dir.join("state"), &Settings::default()).map_err(not_tried)?);
    snapshot::load(&file, &engine, dir, 0, |_| {}).map_err(|error| match error {
        RestoreError::File(error) => refused(error),
        error => not_tried(error),
    })?;
    engine.flush().map_err(not_tried)?;
    let (store, _writer) = Store::open(engine).map_err(not_tried)?;
    let hash = store.hash_kv(0).map_err(not_tried)?;
    let usage = store.usage(b"").map_err(not_tried)?;
    let file_bytes = store.total_bytes();
    Ok(TrialImport {
        revision: hash.hash_revision,
        compacted_revision: hash.compact_revision,
        hash: hash.hash,
        counted_bytes: file_bytes.min((usage.bytes + usage.history_bytes).unsigned_abs()),
        file_bytes,
    })
}

fn not_tried(reason: impl ToString) -> TrialFault {
    TrialFault::NotTried(reason.to_string())
}

struct AskedMember<'a> {
    client: &'a ClientOptions,
    connector: &'a Connector,
    member: &'a Member,
}

impl AskedMember<'_> {
    async fn examine(self, trial: Option<&TrialImport>) -> MemberFacts {
        let (id, name) = (self.member.id, self.member.name.clone());
        let name = if name.is_empty() {
            format!("{id:x}")
        } else {
            name
        };
        let peer_urls = self.member.peer_ur_ls.clone();
        let (url, status) = match self.reach().await {
            Ok(reached) => reached,
            Err(reason) => {
                return MemberFacts {
                    id,
                    name,
                    peer_urls,
                    release: Err(reason.clone()),
                    hash: Err(reason.clone()),
                    quota_bytes: Err(reason.clone()),
                    v2_api: Err(reason),
                    has_open_member_list: false,
                };
            }
        };
        let hash = match trial {
            Some(trial) => self.hash(&url, trial).await,
            None => Err("there is no snapshot".to_owned()),
        };
        // `Status` has the quota since etcd 3.6, which also removed the v2 API.
        let is_recent = Release::parse(&status.version) >= Some(Release::new(3, 6, 0));
        let (quota_bytes, v2_api) = match is_recent {
            true => (Ok(quota(status.db_size_quota)), Ok(V2Api::Off)),
            false => (self.quota_in_metrics(&url).await, self.v2_api(&url).await),
        };
        MemberFacts {
            id,
            name,
            peer_urls,
            release: Ok(status.version),
            hash,
            quota_bytes,
            v2_api,
            has_open_member_list: self.has_open_member_list(&url).await,
        }
    }

    /// Whether a client without a login may list the members, although it may not read keys.
    async fn has_open_member_list(&self, url: &Url) -> bool {
        let anonymous = Connector {
            dialer: self.connector.dialer.clone(),
            headers: http::HeaderMap::new(),
        };
        let asking = async |link: Link| {
            let mut cluster = ClusterClient::new(link.clone());
            answer(
                ANSWER_LIMIT,
                cluster.member_list(MemberListRequest::default()),
            )
            .await?;
            let request = RangeRequest {
                key: "\0".into(),
                serializable: true,
                ..RangeRequest::default()
            };
            let read = timeout(ANSWER_LIMIT, KvClient::new(link).range(request)).await;
            Ok(
                matches!(read, Ok(Err(refusal)) if refusal.message().ends_with("user name is empty")),
            )
        };
        // A release that requires the login refuses the first call.
        anonymous.with_link(url, asking).await.unwrap_or(false)
    }

    /// Returns the first URL at which the member answers, and its status. Behind a tunnel, only one
    /// of the given endpoints may work.
    async fn reach(&self) -> Result<(Url, StatusResponse), String> {
        let is_own = |status: &StatusResponse| {
            status
                .header
                .is_some_and(|at| at.member_id == self.member.id)
        };
        let mut failure = CallError::not_started().to_string();
        for text in &self.member.client_ur_ls {
            let url = self.client.url(text)?;
            match self.call(&url, status).await {
                Ok(status) if is_own(&status) => return Ok((url, status)),
                Ok(_) => failure = format!("another member answers at {text}"),
                Err(error) => failure = error.to_string(),
            }
        }
        for text in &self.client.endpoints {
            let url = self.client.url(text)?;
            let status = self.call(&url, status).await.ok().filter(is_own);
            if let Some(status) = status {
                return Ok((url, status));
            }
        }
        Err(failure)
    }

    /// Runs `work` on a new connection, and once more if the member lags.
    async fn call<T>(
        &self,
        url: &Url,
        work: impl AsyncFn(Link) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        self.client.call_member(self.connector, url, work).await
    }

    async fn hash(&self, url: &Url, trial: &TrialImport) -> Result<u32, String> {
        let ask = async |revision| {
            let call = async |link| {
                let mut maintenance = MaintenanceClient::new(link);
                answer(HASH_LIMIT, maintenance.hash_kv(HashKvRequest { revision })).await
            };
            Ok(convert(&self.call(url, call).await?))
        };
        comparable_hash((trial.revision, trial.compacted_revision), ask).await
    }

    async fn quota_in_metrics(&self, url: &Url) -> Result<u64, String> {
        const METRIC: &str = "etcd_server_quota_backend_bytes ";
        let (status, page) = self.get(url, "/metrics").await?;
        let value = page.lines().find_map(|line| line.strip_prefix(METRIC));
        let bytes = value.and_then(|value| value.parse::<f64>().ok());
        let bytes =
            bytes.ok_or_else(|| format!("/metrics ({status}) does not report the quota"))?;
        Ok(quota(bytes as i64))
    }

    async fn v2_api(&self, url: &Url) -> Result<V2Api, String> {
        match self.get(url, "/v2/keys/").await? {
            (StatusCode::NOT_FOUND, _) => Ok(V2Api::Off),
            (StatusCode::OK, page) if page.contains(r#""nodes":[{"#) => Ok(V2Api::WithKeys),
            (StatusCode::OK, _) => Ok(V2Api::WithoutKeys),
            (status, _) => Err(format!("/v2/keys answers {status}")),
        }
    }

    async fn get(&self, url: &Url, path: &str) -> Result<(StatusCode, String), String> {
        let getting = async {
            let mut link = self.connector.dialer.dial_http1(url).await?;
            let response = link.send(Request::get(path).body(Body::empty())?).await?;
            let status = response.status();
            let page = Limited::new(response.into_body(), MAX_PAGE_BYTES)
                .collect()
                .await?;
            let page = String::from_utf8_lossy(&page.to_bytes()).into_owned();
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>((status, page))
        };
        let got = timeout(ANSWER_LIMIT, getting).await;
        let got = got.map_err(|_| format!("{path} does not answer"))?;
        got.map_err(|error| format!("{path}: {error}"))
    }
}

/// Reads a quota as etcd reports it: 0 is the default, and a negative number is no limit.
fn quota(bytes: i64) -> u64 {
    match bytes {
        0 => 2 << 30,
        bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
    }
}
