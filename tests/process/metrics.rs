//! Compares the metrics of stele and real etcd after the same load, so that dashboards made for
//! etcd keep working.
//!
//! stele must have each of etcd's series, with the same type, labels and histogram bounds. If a
//! series is nonzero in etcd, it must be nonzero in stele too. `tests/data/differences.tsv` lists
//! the exceptions. Gauges can lag, so only a difference that repeats is a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stele::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DefragmentRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest, RequestOp,
    SnapshotRequest, StatusRequest, TxnRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{delete_request, get_request, put_request};
use crate::support::wait::Wait;
use crate::support::web::fetch;

const DIFFERENCES: &str = include_str!("../data/differences.tsv");

/// How many times a difference must be seen before the test fails.
const REPETITIONS: usize = 3;

/// The load can fail on a busy machine, so it is tried several times.
const ATTEMPTS: usize = 5;

/// How long to wait for metrics that stele updates in the background.
const LATENESS: Duration = Duration::from_secs(30);

/// These metrics depend on timing, so they may stay at zero.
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

/// Labels whose values differ from run to run, or between etcd and stele.
const VARYING: &[&str] = &[
    "server_id",
    "server_version",
    "cluster_version",
    "Local",
    "Remote",
    "To",
    "From",
];

/// Maps each series to whether it is nonzero. For a histogram, its count is used. The map also has
/// an entry for each metric's type and each bucket bound, so that those are compared too. These
/// entries are always false.
type Scrape = BTreeMap<String, bool>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make compat` runs it"]
async fn stele_has_every_series_of_etcd() {
    let mut lacks = compare().await;
    for _ in 1..REPETITIONS {
        if lacks.is_empty() {
            return;
        }
        lacks = &lacks & &compare().await;
    }
    assert!(lacks.is_empty(), "{lacks:#?}");
}

/// Returns etcd's series that stele lacks after the load.
async fn compare() -> BTreeSet<String> {
    let etcd = loaded(Program::Etcd).await;
    // etcd updates its gauges within a second. If we scrape too early, the test is less strict, but
    // does not fail.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let there = scrape(&etcd).await;
    drop(etcd);
    assert!(there.len() > 500, "etcd shows {} series", there.len());
    let stele = loaded(Program::Stele).await;
    let wait = Wait::until("no series is lacking").within(LATENESS);
    let wait = wait.every_ms(100);
    loop {
        let lacks = lacking(&there, &scrape(&stele).await);
        if lacks.is_empty() || wait.try_again(()).await.is_err() {
            return lacks;
        }
    }
}

/// Starts a server and runs the load against it.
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

/// Returns etcd's series that are missing in stele or wrongly stay at zero, except for deliberate
/// differences. `there` is etcd's scrape, and `here` is stele's.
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

/// Whether `differences.tsv` lists the metric, or one of its labels, as missing.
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
    let (_, text) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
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
            // Record only that the bucket exists. Its count depends on the machine's speed.
            scrape.entry(shown(family, labels)).or_default();
            continue;
        }
        let value: f64 = value.parse().expect("a number");
        let name = part_of("_count").unwrap_or(name);
        *scrape.entry(shown(name, labels)).or_default() |= value != 0.0;
    }
    scrape
}

/// Formats a series as `name{label="value",...}`, with sorted labels.
fn shown(name: &str, labels: &str) -> String {
    let labels = labels.trim_end_matches('}').split("\",");
    let pairs = labels.filter_map(|pair| pair.split_once("=\""));
    let pairs: BTreeMap<&str, String> = pairs
        .map(|(label, value)| {
            let value = value.trim_end_matches('"');
            let value = match label {
                // Normalise the number, because Go writes a million as 1e+06.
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

/// Makes each common kind of call.
async fn load(server: &Server) -> Result<(), Status> {
    let client = server.client();
    keys(&client).await?;
    watches(&client).await?;
    leases(&client).await?;
    maintenance(&client).await?;
    for path in ["/health", "/livez", "/readyz", "/metrics", "/version"] {
        fetch(&server.address(), "GET", path).await?;
    }
    Ok(())
}

fn put(key: &str) -> PutRequest {
    put_request(&key.to_owned().into(), &"value".into(), 0)
}

async fn keys(client: &Client) -> Result<(), Status> {
    for key in ["a", "b", "a", "a"] {
        client.call(put(key)).await?;
    }
    client.call(get_request("a")).await?;
    let serializable = RangeRequest {
        serializable: true,
        ..get_request("a")
    };
    client.call(serializable).await?;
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
    let read = op(Op::RequestRange(get_request("a")));
    let write = op(Op::RequestPut(put("a")));
    for success in [vec![read.clone()], vec![read, write]] {
        let request = TxnRequest {
            compare: vec![is_there.clone()],
            success,
            failure: Vec::new(),
        };
        client.call(request).await?;
    }
    let delete = delete_request(&"b".into(), &"".into());
    client.call(delete).await?;
    let compaction = CompactionRequest {
        revision: 4,
        physical: true,
    };
    client.call(compaction).await?;
    match client.call(compaction).await {
        Err(status) if status.code() == Code::OutOfRange => Ok(()),
        other => Err(Status::internal(format!("compacted twice: {other:?}"))),
    }
}

/// Runs one watch that receives an event, and another that starts at a compacted revision.
async fn watches(client: &Client) -> Result<(), Status> {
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
    let answers = client.watch().watch(ReceiverStream::new(receiver)).await?;
    let mut answers = answers.into_inner();
    until(&mut answers, |answer| answer.created).await?;
    client.call(put("w")).await?;
    until(&mut answers, |answer| !answer.events.is_empty()).await?;
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    send(progress).await?;
    send(create(1)).await?;
    until(&mut answers, |answer| answer.compact_revision > 0).await?;
    let cancel = WatchCancelRequest { watch_id: 0 };
    send(RequestUnion::CancelRequest(cancel)).await?;
    until(&mut answers, |answer| answer.canceled).await
}

/// Skips responses until one matches.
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

async fn leases(client: &Client) -> Result<(), Status> {
    // The first lease gets the minimum TTL and expires.
    let grant = |ttl| LeaseGrantRequest { ttl, id: 0 };
    let expiring = client.call(grant(1)).await?;
    let id = client.call(grant(60)).await?.id;
    let attached = PutRequest {
        lease: expiring.id,
        ..put("expiring")
    };
    client.call(attached).await?;
    client.call(LeaseKeepAliveRequest { id }).await?;
    let question = LeaseTimeToLiveRequest { id, keys: true };
    client.call(question).await?;
    client.call(LeaseLeasesRequest {}).await?;
    client.call(LeaseRevokeRequest { id }).await?;
    let wait = Wait::until("the lease has expired").every_ms(50);
    while let Some(pair) = client.call(get_request("expiring")).await?.kvs.pop() {
        wait.again(pair).await;
    }
    Ok(())
}

async fn maintenance(client: &Client) -> Result<(), Status> {
    client.call(StatusRequest {}).await?;
    client.call(HashRequest {}).await?;
    let hash = HashKvRequest { revision: 0 };
    client.call(hash).await?;
    client.call(AlarmRequest::default()).await?;
    client.call(DefragmentRequest {}).await?;
    let mut parts = client.stream(SnapshotRequest {}).await?;
    while let Some(part) = parts.next().await {
        part?;
    }
    let list = MemberListRequest { linearizable: true };
    client.call(list).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_leaves_only_a_zero_among_the_known_peers() {
    let mut cluster = Cluster::start(&[Program::Stele], Settings::new(Program::Stele)).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 0).await;
    let id = cluster.id(learner, &cluster.root(0).await).await;
    let label = format!("\"{id:x}\"");
    let address = cluster.servers[0].address();
    let page = async || fetch(&address, "GET", "/metrics").await.unwrap().1;
    assert!(page().await.contains(&label));

    cluster.remove(learner, 0).await;
    let is_known_peer = |line: &str| line.starts_with("etcd_network_known_peers");
    let is_other_series = |line: &&str| line.contains(&label) && !is_known_peer(line);
    let wait = Wait::until("the member's other series are gone");
    while let Some(line) = page().await.lines().find(is_other_series) {
        wait.again(line).await;
    }
    assert!(page().await.contains(&format!("Remote={label}}} 0\n")));
}
