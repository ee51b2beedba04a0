//! Empty members come back from the archive, or wait and say why.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, DeleteRangeRequest, RangeRequest,
};

use crate::founding::WAITING;
use crate::place::{Place, start_empty, state, wait_for_log};
use crate::restores::enable_auth;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::requests::get_request;

const RESTORE: &str = "--stele-archive-restore";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn three_empty_members_come_back_twice() {
    let place = Place::directory().encrypted();
    fs::create_dir(place.path("archive")).unwrap();
    let settings = place
        .watchful()
        .argument(RESTORE)
        .argument("--initial-cluster-state=auto");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    enable_auth(&cluster.servers[0].client()).await;
    for disaster in 1..=2 {
        let root = cluster.root(0).await;
        root.put(format!("keys/{disaster}"), "").await;
        root.put("last", "").await;
        // If this alarm came back too, the next round could not write.
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 1,
            alarm: AlarmType::Nospace.into(),
        };
        root.must(alarm).await;
        let deletion = DeleteRangeRequest {
            key: "last".into(),
            ..DeleteRangeRequest::default()
        };
        let revision = root.must(deletion).await.header.unwrap().revision;
        place.wait_for(revision).await;
        cluster.kill_all();
        for server in &mut cluster.servers {
            server.wipe().unwrap();
        }
        cluster.restart_all().await;
        for number in 0..3 {
            let root = cluster.root(number).await;
            assert_eq!(root.count("keys", 0).await, disaster);
            let lost = RangeRequest {
                revision: revision + 1_000_000,
                ..get_request("keys/1")
            };
            assert!(
                root.insist(lost)
                    .await
                    .unwrap_err()
                    .message()
                    .contains("compacted")
            );
        }
    }
    let live = state(&cluster.root(0).await).await;
    place.wait_for(live.0).await;
    assert_eq!(place.restore(&[]), Ok(live));
    assert_eq!(
        place
            .tool("verify", &[])
            .unwrap()
            .matches("has replaced it")
            .count(),
        2
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_founder_waits_for_a_missing_a_living_and_an_unclear_archive() {
    let place = Place::directory();
    let settings = place.watchful().argument("--initial-cluster-token=own");
    let mut founder = Server::create(settings.clone().argument(RESTORE));
    let mut assert_waits = async |reason: &str| {
        founder.spawn();
        wait_for_log(&founder, reason).await;
        founder.stop().await;
        assert!(!founder.data_dir().join("member").exists());
    };
    assert_waits("the directory is missing").await;

    let mut server = Server::start(settings).await;
    place
        .wait_for(server.client().put("keys/1", "").await)
        .await;
    assert_waits("is still writing line").await;

    server.kill();
    start_empty(&mut server).await;
    wait_for_log(&server, "if the cluster has lost its data").await;
    let empty = format!(
        "--line={}",
        place.wait_for(1).await["line"].as_str().unwrap()
    );
    assert!(
        place
            .tool("prune", &[&empty, "--yes"])
            .unwrap_err()
            .contains("is still writing")
    );
    server.stop().await;
    assert_waits("several lines fit").await;

    assert!(place.tool("prune", &[&empty]).unwrap().contains("1 bases"));
    assert_eq!(place.lines().len(), 2);
    place.tool("prune", &[&empty, "--yes"]).unwrap();
    assert_eq!(fs::read_dir(place.path("archive")).unwrap().count(), 1);

    // The archive's volume comes late. The founder tries again by itself.
    place.set_away(true);
    fs::write(founder.log_path(), "").unwrap();
    founder.spawn();
    wait_for_log(&founder, "the directory is missing").await;
    place.set_away(false);
    founder.wait_until_ready().await.unwrap();
    assert_eq!(founder.client().count("keys", 0).await, 1);
    assert!(!founder.data_dir().join("stele-replay-founder").exists());

    // The restored cluster is lost before its first base is complete.
    place.wait_for(state(&founder.client()).await.0).await;
    founder.kill();
    founder.wipe().unwrap();
    fs::remove_file(place.objects_in("bases").pop().unwrap()).unwrap();
    founder.restart().await;
    assert_eq!(founder.client().count("keys", 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_restore_reads_an_archive() {
    let place = Place::directory().encrypted();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    server.client().put("key", "").await;
    let wanted = state(&server.client()).await;
    place.wait_for(server.client().put("key", "").await).await;
    server.stop().await;
    for source in [&place.url, "archive"] {
        server.wipe().unwrap();
        fs::create_dir_all(server.data_dir().join("stele-replay-founder")).unwrap();
        let dir = format!("--data-dir={}", server.data_dir().display());
        let exact = "--bump-revision=0";
        place
            .stele(&["snapshot", "restore", source, "--revision=2", exact, &dir])
            .unwrap();
    }
    server.restart().await;
    assert_eq!(state(&server.client()).await, wanted);
    let error = place
        .stele(&["snapshot", "restore", "key", "--revision=2"])
        .unwrap_err();
    assert!(error.contains("need an archive"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn another_cluster_restores_an_archive_only_on_purpose() {
    let place = Place::directory();
    fs::create_dir(place.path("archive")).unwrap();
    let settings = place.watchful().argument(RESTORE);
    let mut production = Server::start(settings.clone()).await;
    let revision = production.client().put("keys/1", "").await;
    let line = place.wait_for(revision).await;
    production.kill();
    production.wipe().unwrap();

    let adopt = format!(
        "--stele-archive-adopt-line={}",
        line["line"].as_str().unwrap()
    );
    let mut other = Server::create(settings.argument("--stele-archive-adopt-line=wrong"));
    other.spawn();
    wait_for_log(&other, "both have a default --initial-cluster-token").await;
    wait_for_log(&other, &adopt).await;
    other.stop().await;
    let arguments = &mut other.settings_mut().arguments;
    arguments.extend([adopt, "--initial-cluster-token=moved".to_owned()]);
    other.restart().await;
    assert_eq!(other.client().count("keys", 0).await, 1);
    place.wait_for(state(&other.client()).await.0).await;
    other.stop().await;

    production.spawn();
    wait_for_log(&production, "have another --initial-cluster-token").await;
    wait_for_log(&other, "writing to the archive of another cluster").await;
    let own = line["line"].as_str().unwrap();
    wait_for_log(&production, &format!("this cluster wrote line {own}")).await;
    let foreign = place.lines().pop().unwrap();
    let foreign = foreign["line"].as_str().unwrap();
    wait_for_log(&production, &format!("prune URL --line {foreign}")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_volume_that_returns_after_a_comeback_continues_its_line_and_warns() {
    let place = Place::directory();
    fs::create_dir(place.path("archive")).unwrap();
    let mut server = Server::start(place.watchful().argument(RESTORE)).await;
    place
        .wait_for(server.client().put("keys/1", "").await)
        .await;
    server.kill();
    fs::rename(server.data_dir(), place.path("volume")).unwrap();
    server.restart().await;
    let interim = place
        .wait_for(server.client().put("interim", "").await)
        .await;
    server.kill();

    server.wipe().unwrap();
    fs::rename(place.path("volume"), server.data_dir()).unwrap();
    server.restart().await;
    let real = place
        .wait_for(server.client().put("keys/2", "").await)
        .await;
    assert_eq!(place.lines().len(), 2);
    let name = real["line"].as_str().unwrap();
    wait_for_log(&server, &format!("writes line {name}: several lines fit")).await;

    let options = ["--line", interim["line"].as_str().unwrap(), "--yes"];
    place.tool("prune", &options).unwrap();
    server.kill();
    server.wipe().unwrap();
    server.restart().await;
    assert_eq!(server.client().count("keys", 0).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_silently_ends_below_a_revision_of_any_line() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(server.client().put("key", "").await).await;
    server.stop().await;
    let stderr_of = |line: &str| {
        let mut command = Command::new(Program::Stele.path());
        command
            .args(line.split_whitespace())
            .current_dir(&place.dir);
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let bumped = "snapshot restore archive --revision=2 --mark-compacted --bump-revision";
    let to_file = "archive restore archive --revision=2";
    assert_eq!(stderr_of(&format!("{to_file} first.db")), "");

    // The first bump is enough, and so it is exact. The second is not.
    let dir = server.data_dir();
    for (bump, expected) in [
        (5, 5_000_000_002..5_000_000_003),
        (1, 6_000_000_002..i64::MAX),
    ] {
        server.wipe().unwrap();
        let printed = stderr_of(&format!(
            "{bumped}={bump}000000000 --data-dir={}",
            dir.display()
        ));
        server.restart().await;
        let (revision, _) = state(&server.client()).await;
        assert!(expected.contains(&revision), "{revision}: {printed}");
        place.wait_for(revision).await;
        server.stop().await;
    }

    let advice = "--bump-revision 8000000000 --mark-compacted";
    let two = "--initial-cluster=default=http://localhost:2380,b=http://localhost:1 --data-dir=two";
    for line in [
        format!("{to_file} second.db"),
        "snapshot restore archive --revision=2 --bump-revision=0 --data-dir=exact".to_owned(),
        format!("{bumped}=1000000000 {two}"),
        format!("snapshot restore archive --revision=2 {two}"),
    ] {
        let printed = stderr_of(&line);
        assert!(printed.contains(advice), "{line}: {printed}");
    }
    assert!(place.path("exact").exists() && !place.path("two").exists());
    let printed = stderr_of(&format!("{bumped}=8000000000 {two}"));
    assert!(printed.contains("at revision 8000000002 "), "{printed}");
    assert!(!printed.contains("Warning"), "{printed}");

    let printed = stderr_of("snapshot restore archive --revision=2 --data-dir=default");
    assert!(printed.contains("raising it to 70"), "{printed}");
}

/// The archive ends just below a billion, and the cluster may have gone on without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_members_get_a_bump_that_may_be_too_low_only_on_request() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(server.client().put("key", "").await).await;
    server.stop().await;
    let restore = |options: &str| {
        let line = format!("snapshot restore archive --revision=2 {options}");
        place.stele(&Vec::from_iter(line.split(' ')))
    };
    server.wipe().unwrap();
    let dir = server.data_dir().display().to_string();
    restore(&format!("--bump-revision=999999990 --data-dir={dir}")).unwrap();
    server.restart().await;
    place.wait_for(server.client().put("key", "").await).await;
    server.stop().await;

    let two = "--initial-cluster=default=http://localhost:2380,b=http://localhost:1";
    let refusal = restore(two).unwrap_err();
    assert!(refusal.contains("--bump-revision 3000000000"), "{refusal}");
    restore(&format!("{two} --bump-revision=1000000000")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_warns_of_options_that_would_prevent_its_comeback() {
    let assert_warns = async |option: &str, warning: &str| {
        let place = Place::directory();
        let mut server = Server::start(place.settings()).await;
        server.stop().await;
        let options = [RESTORE, option].map(String::from);
        server.settings_mut().arguments.extend(options);
        server.restart().await;
        wait_for_log(&server, warning).await;
        wait_for_log(&server, "is used with a default --initial-cluster-token").await;
    };
    tokio::join!(
        assert_warns(
            "--initial-cluster-state=existing",
            "--initial-cluster-state must be auto"
        ),
        assert_warns(
            "--initial-cluster=test=http://127.0.0.1:1",
            "missing from --initial-advertise-peer-urls"
        ),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn several_members_share_one_bump_and_cannot_repeat_it() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele; 2], place.watchful()).await;
    place
        .wait_for(cluster.servers[0].client().put("key", "").await)
        .await;
    cluster.kill_all();
    let urls = Vec::from_iter(cluster.servers.iter().map(Server::peer_url));
    let restore = |number: usize, billions: u32, dir: &Path| {
        let mut command = Command::new(Program::Stele.path());
        command.args([
            "snapshot",
            "restore",
            &place.url,
            "--revision=2",
            "--mark-compacted",
        ]);
        command.args([
            format!("--name=m{number}"),
            format!("--initial-cluster=m0={},m1={}", urls[0], urls[1]),
            format!("--initial-advertise-peer-urls={}", urls[number]),
            format!("--bump-revision={billions}000000000"),
            format!("--data-dir={}", dir.display()),
        ]);
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let cluster_id = |printed: String| printed.split_once(" to cluster ").unwrap().1.to_owned();
    let other_id = cluster_id(restore(0, 2, &place.path("other")));
    for (number, server) in cluster.servers.iter_mut().enumerate() {
        server.wipe().unwrap();
        assert_ne!(cluster_id(restore(number, 1, &server.data_dir())), other_id);
    }
    cluster.restart_all().await;
    place
        .wait_for(cluster.servers[0].client().put("key", "").await)
        .await;
    let printed = restore(0, 1, &place.path("late"));
    assert!(place.path("late").exists(), "{printed}");

    cluster.kill_all();
    let printed = restore(0, 1, &place.path("again"));
    assert!(
        printed.contains("Error: revision 1000000002 is too low"),
        "{printed}"
    );
}

/// Returns a bucket whose requests go to `router`.
async fn served_by(router: Router) -> Place {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());

    let mut place = Place::directory();
    place.url = "s3://backup/cluster".to_owned();
    place.variables = vec![
        ("AWS_ACCESS_KEY_ID", "key".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ("AWS_ENDPOINT_URL", endpoint),
    ];
    place
}

/// With a wrong endpoint, a server may answer with its list of buckets, or a proxy with its own page.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_takes_no_other_xml_for_an_empty_bucket() {
    let page = async || "<ListAllMyBucketsResult></ListAllMyBucketsResult>";
    let place = served_by(Router::new().fallback(page)).await;
    let mut founder = Server::create(place.settings().argument(RESTORE));
    founder.spawn();
    wait_for_log(&founder, "waiting to restore the archive").await;
    assert!(founder.log_tail().contains("no-such-object"));

    let mut founder = Server::create(place.settings());
    founder.spawn();
    wait_for_log(&founder, WAITING).await;
    assert!(founder.log_tail().contains("no-such-object"));
}

/// Ceph denies a request for a missing object if the permission to list is limited to a prefix.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_accepts_a_bucket_that_denies_missing_objects_but_no_proxy_that_does() {
    let denying_with = async |body: &'static str| {
        let deny = get(move || async move { (StatusCode::FORBIDDEN, body) });
        let router = Router::new().route("/backup/cluster/no-such-object", deny);
        let list = async || "<ListBucketResult></ListBucketResult>";
        let place = served_by(router.fallback(list)).await;
        place.settings().argument(RESTORE)
    };
    Server::start(denying_with("<Error><Code>AccessDenied</Code></Error>").await).await;

    let mut founder = Server::create(denying_with("<html>Forbidden</html>").await);
    founder.spawn();
    wait_for_log(&founder, "waiting to restore the archive").await;
}

/// A restore that began again after each outage of the server might never end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_keeps_repeating_a_request_once_it_has_listed_the_archive() {
    const RUN: &str = "cluster/20261228T000000Z-0000000000000007-aaaaaaaaaaaaaaaa";
    /// The first listing would give up after this many.
    const FAILURES: usize = 4;
    static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);

    let read_start = async || {
        if ATTEMPTS.fetch_add(1, Ordering::Relaxed) < FAILURES {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        StatusCode::NOT_FOUND
    };
    let list = async || {
        let runs = format!("<CommonPrefixes><Prefix>{RUN}/</Prefix></CommonPrefixes>");
        format!("<ListBucketResult>{runs}</ListBucketResult>")
    };
    let router = Router::new().route(&format!("/backup/{RUN}/start"), get(read_start));
    let place = served_by(router.fallback(list)).await;

    let outcome = place.tool("list", &[]);
    assert!(ATTEMPTS.load(Ordering::Relaxed) > FAILURES, "{outcome:?}");
}
