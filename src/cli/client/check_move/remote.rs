//! Asks the members over their client URLs, and imports one snapshot into a temporary directory.

use std::env;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use super::facts::{ClusterFacts, MemberFacts, TrialFault, TrialImport, V2Api};
use crate::cli::client::error::{CallError, CallErrorKind};
use crate::cli::client::member::{ANSWER_LIMIT, FoundMember, answer};
use crate::cli::client::metrics_page::MetricsPage;
use crate::cli::client::save::SnapshotDownload;
use crate::cli::client::{ClientOptions, Connector, Link, convert};
use crate::cli::print::rounded_bytes;
use crate::cli::progress::ProgressBar;
use crate::cli::scratch::ScratchDir;
use crate::formats::snapshot::{self, FileError, RestoreError, SnapshotFile};
use crate::limits::tasks;
use crate::node::comparable_hash;
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{
    AlarmRequest, HashKvRequest, Member, MemberListRequest, RangeRequest, StatusRequest,
};
use crate::state::machine::release::Release;
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, MIN_FREE_BYTES, Settings, free_bytes};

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

    let listed = &list.members;
    let finding = listed
        .iter()
        .map(|member| FoundMember::find(client, connector, member, listed));
    let found = join_all(finding).await;
    let examining = listed
        .iter()
        .zip(&found)
        .map(async |(member, outcome)| match outcome {
            Ok(reached) => AskedMember(reached).examine(trial.as_ref().ok()).await,
            Err(error) => of_unreached(member, error, &found).await,
        });
    Ok(ClusterFacts {
        id: list.header.map_or(0, |header| header.cluster_id),
        members: join_all(examining).await,
        alarms,
        trial,
    })
}

/// The facts of a member that has not given its status. It may still run, as behind a tunnel.
async fn of_unreached(
    member: &Member,
    error: &CallError,
    all: &[Result<FoundMember<'_>, CallError>],
) -> MemberFacts {
    // A server that rejects our login runs.
    let has_answered = matches!(error.kind, CallErrorKind::Refused | CallErrorKind::Lagging);
    let peers = Vec::from_iter(all.iter().flatten());
    let is_running = has_answered || is_heard(member, &peers).await;

    let reason = error.to_string();
    MemberFacts {
        id: member.id,
        name: name_or_id(member),
        peer_urls: member.peer_ur_ls.clone(),
        is_missing_voter: !member.is_learner && !is_running,
        release: Err(reason.clone()),
        hash: Err(reason.clone()),
        quota_bytes: Err(reason.clone()),
        v2_api: Err(reason),
        has_open_member_list: false,
    }
}

/// Whether one of the `peers` gets messages from `member`. etcd reports a connection for minutes after
/// a host has crashed, so that counts only if no heartbeats can be seen, as between two followers.
async fn is_heard(member: &Member, peers: &[&FoundMember<'_>]) -> bool {
    for peer in peers {
        let has_heartbeats = [member.id, peer.member.id].contains(&peer.status.leader);
        if has_heartbeats && let Some(page) = peer.metrics().await {
            return receives_from(peer, member.id, &page).await;
        }
    }

    for peer in peers {
        let page = peer.metrics().await;
        if page.is_some_and(|page| page.is_connected(peer.member.id, member.id)) {
            return true;
        }
    }
    false
}

/// Whether `peer` receives more bytes from `sender` than it had on the `first` page.
async fn receives_from(peer: &FoundMember<'_>, sender: u64, first: &MetricsPage) -> bool {
    /// Together, these allow for fifty heartbeats of the default length.
    const LOOKS: u32 = 10;
    const LOOK_INTERVAL: Duration = Duration::from_millis(500);

    for _ in 0..LOOKS {
        sleep(LOOK_INTERVAL).await;
        let page = peer.metrics().await;
        if page.is_some_and(|page| page.received_bytes(sender) > first.received_bytes(sender)) {
            return true;
        }
    }
    false
}

fn name_or_id(member: &Member) -> String {
    if member.name.is_empty() {
        return format!("{:x}", member.id);
    }
    member.name.clone()
}

async fn try_import(link: Link) -> Result<TrialImport, TrialFault> {
    let dir = ScratchDir::create_in(&env::temp_dir());
    let dir =
        dir.map_err(|error| not_tried(format!("cannot create a temporary directory: {error}")))?;

    let mut maintenance = MaintenanceClient::new(link.clone());
    let status = answer(ANSWER_LIMIT, maintenance.status(StatusRequest {})).await;
    check_room(
        dir.path(),
        status.map_err(not_tried)?.db_size.unsigned_abs(),
    )?;
    // A member that runs stele reports the size of compressed files, so check again.
    let download = SnapshotDownload::begin(link).await.map_err(not_tried)?;
    check_room(dir.path(), download.total_bytes())?;

    let file = tempfile::tempfile_in(dir.path()).map_err(not_tried)?;
    let writing = download.write_to(&file, Some(ProgressBar::new()));
    writing.await.map_err(not_tried)?;

    // Import on another thread, so that the connection's keep-alive pings go on.
    let importing = tasks::spawn_blocking(move || import(file, dir.path()));
    importing.await.map_err(not_tried)?
}

/// The snapshot, the state and a sort take up to four times the database's size. A member may share
/// this disk, so never fill it.
fn check_room(dir: &Path, database_bytes: u64) -> Result<(), TrialFault> {
    let needed_bytes = database_bytes
        .saturating_mul(4)
        .saturating_add(MIN_FREE_BYTES);
    if free_bytes(dir) < needed_bytes {
        let needed = rounded_bytes(needed_bytes);
        return Err(not_tried(format!("TMPDIR has less than {needed} free")));
    }
    Ok(())
}

fn import(file: File, dir: &Path) -> Result<TrialImport, TrialFault> {
    let refused = |error| match error {
        FileError::Io(error) => not_tried(error),
        error => TrialFault::Refused(error.to_string()),
    };
    let file = SnapshotFile::of_source(file).map_err(refused)?;
    let rows = snapshot::ClusterRows::read(&file).map_err(refused)?;
    rows.check_schema().map_err(TrialFault::Refused)?;
    let engine =
        Arc::new(Engine::open(&dir.join("state"), &Settings::default()).map_err(not_tried)?);
    let mut progress = ProgressBar::new();
    let report = |part| progress.show(part, || "of the trial import".to_owned());
    snapshot::load(&file, &engine, dir, 0, report).map_err(|error| match error {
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

struct AskedMember<'a>(&'a FoundMember<'a>);

impl AskedMember<'_> {
    async fn examine(self, trial: Option<&TrialImport>) -> MemberFacts {
        let FoundMember { member, status, .. } = self.0;
        let hash = match trial {
            Some(trial) => self.hash(trial).await,
            None => Err("there is no snapshot".to_owned()),
        };
        // `Status` has the quota since etcd 3.6, which also removed the v2 API.
        let is_recent = Release::parse(&status.version) >= Some(Release::new(3, 6, 0));
        let (quota_bytes, v2_api) = match is_recent {
            true => (Ok(quota(status.db_size_quota)), Ok(V2Api::Off)),
            false => (self.quota_in_metrics().await, self.v2_api().await),
        };
        MemberFacts {
            id: member.id,
            name: name_or_id(member),
            peer_urls: member.peer_ur_ls.clone(),
            is_missing_voter: false,
            release: Ok(status.version.clone()),
            hash,
            quota_bytes,
            v2_api,
            has_open_member_list: self.has_open_member_list().await,
        }
    }

    /// Whether a client without a login may list the members, although it may not read keys.
    async fn has_open_member_list(&self) -> bool {
        let anonymous = Connector {
            dialer: self.0.connector.dialer.clone(),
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
        anonymous
            .with_link(&self.0.url, asking)
            .await
            .unwrap_or(false)
    }

    async fn hash(&self, trial: &TrialImport) -> Result<u32, String> {
        let ask = async |revision| {
            let call = async |link| {
                let mut maintenance = MaintenanceClient::new(link);
                answer(HASH_LIMIT, maintenance.hash_kv(HashKvRequest { revision })).await
            };
            Ok(convert(&self.0.call(call).await?))
        };
        comparable_hash((trial.revision, trial.compacted_revision), ask).await
    }

    async fn quota_in_metrics(&self) -> Result<u64, String> {
        const METRIC: &str = "etcd_server_quota_backend_bytes ";
        let (status, page) = self.get("/metrics").await?;
        let value = page.lines().find_map(|line| line.strip_prefix(METRIC));
        let bytes = value.and_then(|value| value.parse::<f64>().ok());
        let bytes =
            bytes.ok_or_else(|| format!("/metrics ({status}) does not report the quota"))?;
        Ok(quota(bytes as i64))
    }

    async fn v2_api(&self) -> Result<V2Api, String> {
        match self.get("/v2/keys/").await? {
            (StatusCode::NOT_FOUND, _) => Ok(V2Api::Off),
            (StatusCode::OK, page) if page.contains(r#""nodes":[{"#) => Ok(V2Api::WithKeys),
            (StatusCode::OK, _) => Ok(V2Api::WithoutKeys),
            (status, _) => Err(format!("/v2/keys answers {status}")),
        }
    }

    async fn get(&self, path: &str) -> Result<(StatusCode, String), String> {
        let getting = async {
            let mut link = self.0.connector.dialer.dial_http1(&self.0.url).await?;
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
