//! A scrape after a load, beside one of real etcd after the same load: every series
//! of etcd's is there with its type and its labels, those of histograms with the same
//! bounds, and none stays at zero that moves there.
//! Dashboards and alerts are made for that. What is left out on purpose stands in
//! `tests/data/differences.tsv`.
//!
//! Nothing is compared but what the load determines, and a difference counts when it
//! is seen each time: etcd's gauges may be a moment late, like ours.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http_body_util::BodyExt as _;
use stele::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DefragmentRequest, DeleteRangeRequest, HashKvRequest,
    HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest, RequestOp,
    SnapshotRequest, StatusRequest, TxnRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::support::client::Clients;
use crate::support::process::{Program, Server, Settings};
use crate::support::web::Web;

const DIFFERENCES: &str = include_str!("../data/differences.tsv");

/// How often a difference must be seen.
const REPETITIONS: usize = 3;

/// How often a load is tried that fails, on a machine that is busy.
const ATTEMPTS: usize = 5;

/// For how long ours may be late: some numbers follow what they count.
const LATENESS: Duration = Duration::from_secs(30);

/// Whether these move depends on the machine and on the moment, not on the load.
const BY_CHANCE: &[&str] = &[
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
];

/// Labels whose values differ from run to run, or from etcd to us.
const VARYING: &[&str] = &[
    "server_id",
    "server_version",
    "cluster_version",
    "Local",
    "Remote",
    "To",
    "From",
];

/// Series by name and labels, and whether they are above zero; of a histogram, its
/// number of samples. Beside them the bounds of histograms and the types of metrics,
/// which are there or not.
type Scrape = BTreeMap<String, bool>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make compat` runs it"]
async fn every_series_of_etcd_is_there_and_moves() {
    let mut lacks = compare().await;
    for _ in 1..REPETITIONS {
        if lacks.is_empty() {
            return;
        }
        lacks = &lacks & &compare().await;
    }
    assert!(lacks.is_empty(), "{lacks:#?}");
}

/// What etcd shows after the load and stele does not.
async fn compare() -> BTreeSet<String> {
    let etcd = loaded(Program::Etcd).await;
    // Its gauges follow within a second; what is missed only makes this less strict.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let there = scrape(&etcd).await;
    drop(etcd);
    assert!(there.len() > 500, "etcd shows {} series", there.len());
    let stele = loaded(Program::Stele).await;
    let settling = async {
        while !lacking(&there, &scrape(&stele).await).is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    // Whether it has settled in time shows in the last scrape.
    let _ = tokio::time::timeout(LATENESS, settling).await;
    lacking(&there, &scrape(&stele).await)
}

/// A server that has seen the load.
async fn loaded(program: Program) -> Server {
    let mut failure = None;
    for _ in 0..ATTEMPTS {
        let settings = Settings::new(program).argument("--metrics=extensive");
        let server = Server::start(settings).await;
        match load(&server).await {
            Ok(()) => return server,
            Err(status) => failure = Some(status),
        }
    }
    panic!("{program:?} refuses the load: {failure:?}");
}

/// What `there` has and `here` lacks, but for deliberate differences.
fn lacking(there: &Scrape, here: &Scrape) -> BTreeSet<String> {
    let lacks = |(series, moved): (&String, &bool)| match here.get(series) {
        None => Some(format!("{series} is missing")),
        Some(false) if *moved && !BY_CHANCE.contains(&name(series)) => {
            Some(format!("{series} stays at zero"))
        }
        Some(_) => None,
    };
    let compared = there.iter().filter(|(series, _)| !is_left_out(series));
    compared.filter_map(lacks).collect()
}

/// Whether a row of the table says that the metric is missing, or that it has
/// no series with a label of this one.
fn is_left_out(series: &str) -> bool {
    let rows = DIFFERENCES.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| {
        let (item, rest) = row.split_once('\t')?;
        Some((item, rest.split_once('\t')?.0))
    })
    .filter(|(item, _)| match item.strip_suffix('*') {
        Some(start) => series.starts_with(start),
        None => name(series) == *item,
    })
    .any(|(_, difference)| {
        let label = difference.strip_prefix("no series with `");
        difference == "missing" || label.is_some_and(|it| series.contains(it.trim_end_matches('`')))
    })
}

fn name(series: &str) -> &str {
    series.split(['{', ' ']).next().unwrap_or_default()
}

async fn scrape(server: &Server) -> Scrape {
    let text = get(server, "/metrics").await.expect("a scrape is answered");
    let histograms: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" histogram"))
        .collect();
    let mut scrape = Scrape::new();
    for line in text.lines() {
        if let Some((name, kind)) = line
            .strip_prefix("# TYPE ")
            .and_then(|it| it.split_once(' '))
        {
            scrape.insert(format!("{name} as a {kind}"), false);
        }
        if line.starts_with('#') {
            continue;
        }
        let (series, value) = line.rsplit_once(' ').expect("a series and its value");
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let part_of = |suffix: &str| {
            let family = name.strip_suffix(suffix);
            family.filter(|family| histograms.contains(family))
        };
        if part_of("_sum").is_some() {
            continue;
        }
        if let Some(family) = part_of("_bucket") {
            // Which of them are filled is a matter of the machine's speed.
            scrape.entry(shown(family, labels)).or_default();
            continue;
        }
        let value: f64 = value.parse().expect("a number");
        let name = part_of("_count").unwrap_or(name);
        *scrape.entry(shown(name, labels)).or_default() |= value != 0.0;
    }
    scrape
}

/// `name{label="value",...}` with the labels in order.
fn shown(name: &str, labels: &str) -> String {
    let labels = labels.trim_end_matches('}').split("\",");
    let pairs = labels.filter_map(|pair| pair.split_once("=\""));
    let pairs: BTreeMap<&str, String> = pairs
        .map(|(label, value)| {
            let value = value.trim_end_matches('"');
            let value = match label {
                // Go writes a million as 1e+06.
                "le" => value.parse::<f64>().expect("a bound").to_string(),
                label if VARYING.contains(&label) => "*".to_owned(),
                _ => value.to_owned(),
            };
            (label, value)
        })
        .collect();
    let pairs: Vec<String> = pairs
        .iter()
        .map(|(label, value)| format!("{label}=\"{value}\""))
        .collect();
    match pairs.is_empty() {
        true => name.to_owned(),
        false => format!("{name}{{{}}}", pairs.join(",")),
    }
}

async fn get(server: &Server, path: &str) -> std::io::Result<String> {
    let url = server.url();
    let address = url.trim_start_matches("http://");
    let mut web = Web::connect(address).await?;
    let answer = web.send("GET", path, &[], "").await?;
    let body = answer.into_body().collect().await;
    let body = body.map_err(std::io::Error::other)?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Something of everything that clients do.
async fn load(server: &Server) -> Result<(), Status> {
    let mut clients = server.clients();
    keys(&mut clients).await?;
    watches(&mut clients).await?;
    leases(&mut clients).await?;
    maintenance(&mut clients).await?;
    for path in ["/health", "/livez", "/readyz", "/metrics", "/version"] {
        get(server, path).await?;
    }
    Ok(())
}

fn put(key: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: "value".into(),
        ..PutRequest::default()
    }
}

fn range(key: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    }
}

async fn keys(clients: &mut Clients) -> Result<(), Status> {
    let kv = &mut clients.kv;
    for key in ["a", "b", "a", "a"] {
        kv.put(put(key)).await?;
    }
    kv.range(range("a")).await?;
    let serializable = RangeRequest {
        serializable: true,
        ..range("a")
    };
    kv.range(serializable).await?;
    let is_there = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: "a".into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let op = |request: Op| RequestOp {
        request: Some(request),
    };
    let read = op(Op::RequestRange(range("a")));
    let write = op(Op::RequestPut(put("a")));
    for success in [vec![read.clone()], vec![read, write]] {
        let request = TxnRequest {
            compare: vec![is_there.clone()],
            success,
            failure: Vec::new(),
        };
        kv.txn(request).await?;
    }
    let delete = DeleteRangeRequest {
        key: "b".into(),
        ..DeleteRangeRequest::default()
    };
    kv.delete_range(delete).await?;
    let compaction = CompactionRequest {
        revision: 4,
        physical: true,
    };
    kv.compact(compaction).await?;
    match kv.compact(compaction).await {
        Err(status) if status.code() == Code::OutOfRange => Ok(()),
        other => Err(Status::internal(format!("compacted twice: {other:?}"))),
    }
}

/// A watch over one event, and one from a revision that is compacted.
async fn watches(clients: &mut Clients) -> Result<(), Status> {
    let (requests, receiver) = mpsc::channel(4);
    let send = async |request: RequestUnion| {
        let request = WatchRequest {
            request_union: Some(request),
        };
        let sent = requests.send(request).await;
        sent.map_err(|_| Status::internal("the stream has ended"))
    };
    let create = |start_revision| {
        RequestUnion::CreateRequest(WatchCreateRequest {
            key: "w".into(),
            start_revision,
            ..WatchCreateRequest::default()
        })
    };
    send(create(0)).await?;
    let answers = clients.watch.watch(ReceiverStream::new(receiver)).await?;
    let mut answers = answers.into_inner();
    until(&mut answers, |answer| answer.created).await?;
    clients.kv.put(put("w")).await?;
    until(&mut answers, |answer| !answer.events.is_empty()).await?;
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    send(progress).await?;
    send(create(1)).await?;
    until(&mut answers, |answer| answer.compact_revision > 0).await?;
    let cancel = WatchCancelRequest { watch_id: 0 };
    send(RequestUnion::CancelRequest(cancel)).await?;
    until(&mut answers, |answer| answer.canceled).await
}

/// Reads until there is an answer of the kind that is waited for.
async fn until(
    answers: &mut Streaming<WatchResponse>,
    is_awaited: impl Fn(&WatchResponse) -> bool,
) -> Result<(), Status> {
    while let Some(answer) = answers.next().await {
        if is_awaited(&answer?) {
            return Ok(());
        }
    }
    Err(Status::internal("the stream has ended"))
}

async fn leases(clients: &mut Clients) -> Result<(), Status> {
    let (kv, lease) = (&mut clients.kv, &mut clients.lease);
    // As short as the server allows; it ends by itself.
    let grant = |ttl| LeaseGrantRequest { ttl, id: 0 };
    let expiring = lease.lease_grant(grant(1)).await?;
    let id = lease.lease_grant(grant(60)).await?.into_inner().id;
    let attached = PutRequest {
        lease: expiring.into_inner().id,
        ..put("expiring")
    };
    kv.put(attached).await?;
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
    let mut renewed = lease.lease_keep_alive(renewals).await?.into_inner();
    renewed.next().await.transpose()?;
    let question = LeaseTimeToLiveRequest { id, keys: true };
    lease.lease_time_to_live(question).await?;
    lease.lease_leases(LeaseLeasesRequest {}).await?;
    lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    while kv.range(range("expiring")).await?.into_inner().count > 0 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn maintenance(clients: &mut Clients) -> Result<(), Status> {
    let maintenance = &mut clients.maintenance;
    maintenance.status(StatusRequest {}).await?;
    maintenance.hash(HashRequest {}).await?;
    let hash = HashKvRequest { revision: 0 };
    maintenance.hash_kv(hash).await?;
    maintenance.alarm(AlarmRequest::default()).await?;
    maintenance.defragment(DefragmentRequest {}).await?;
    let snapshot = maintenance.snapshot(SnapshotRequest {}).await?;
    let mut parts = snapshot.into_inner();
    while let Some(part) = parts.next().await {
        part?;
    }
    let list = MemberListRequest { linearizable: true };
    clients.cluster.member_list(list).await?;
    Ok(())
}
