//! Tests that `check cluster`, `check move` and `status --cluster` ask each member itself, and that
//! `check cluster` compares a store that it cannot download.

use std::path::Path;

use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, CompactionRequest, LeaseRevokeRequest,
};
use tempfile::TempDir;

use crate::support::child::Command;
use crate::support::client::{Client, PASSWORD, ROOT};
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::requests::get_request;
use crate::support::rows::{falsify_value, remove_history_id};
use crate::support::wait::Wait;

/// Without a temporary directory, even a small store is compared through calls.
const WITHOUT_TMPDIR: &str = "TMPDIR=/no/such/directory";

fn settings() -> Settings {
    Settings::new(Program::Stele).argument("--bcrypt-cost=4")
}

/// Runs a shell's line, in which `$STELE` is the program. Returns the exit code and the output.
async fn shell(line: &str, endpoints: &[String]) -> (i32, String) {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command.env("STELE", Program::Stele.path());
    command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    (output.status.code().unwrap_or(-1), printed(&output))
}

async fn check_through_calls(cluster: &Cluster, options: &str) -> (i32, String) {
    let line = format!("{WITHOUT_TMPDIR} $STELE check cluster {options}");
    shell(&line, &cluster.urls()).await
}

async fn add_user(client: &Client, name: &str) {
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    client.must(request).await;
}

async fn enable_auth(client: &Client) {
    add_user(client, ROOT).await;
    let user = ROOT.to_owned();
    let role = ROOT.to_owned();
    client.must(AuthUserGrantRoleRequest { user, role }).await;
    client.must(AuthEnableRequest {}).await;
}

/// Saves the store that `fill` makes as the file `name`.
async fn save(dir: &TempDir, name: &str, fill: impl AsyncFnOnce(&Client)) {
    let server = Server::start(settings()).await;
    fill(&server.client()).await;
    let words = format!("snapshot save {}/{name}", dir.path().display());
    let saved = run_stele(&words, &[server.url()], false).await;
    assert!(saved.status.success(), "{}", printed(&saved));
}

/// Without its id, the member joins members that were restored from another file.
fn restore(file: &Path, server: &Server) {
    let mut command = Command::new(Program::Stele.path());
    command.args(server.member_restore_arguments(file));
    assert!(command.status().unwrap().success());
    remove_history_id(server);
}

/// Starts a cluster in which each member is restored from its own file.
async fn restored_cluster(dir: &TempDir, files: &[&str]) -> Cluster {
    let programs = vec![Program::Stele; files.len()];
    let prepare = |number, server: &mut Server| restore(&dir.path().join(files[number]), server);
    Cluster::start_with(&programs, settings(), prepare).await
}

/// Saves the files `red` and `blue`. They differ in one value, which is not on the first page.
async fn red_and_blue() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for colour in ["red", "blue"] {
        let fill = async |client: &Client| {
            for number in 0..40 {
                client.put(format!("before/{number}"), "same").await;
            }
            client.put("colour", colour).await;
        };
        save(&dir, colour, fill).await;
    }
    dir
}

fn advertise(server: &mut Server, urls: &str) {
    let flag = format!("--advertise-client-urls={urls}");
    server.settings_mut().arguments.push(flag);
}

/// As with jetcd's launcher, all members advertise only one URL, which leads to the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_not_compared_with_itself() {
    let dir = red_and_blue().await;
    let mut common = String::new();
    let prepare = |number, server: &mut Server| {
        if number == 0 {
            common = server.url();
        }
        advertise(server, &common);
        restore(&dir.path().join(["red", "blue"][number]), server);
    };
    let cluster = Cluster::start_with(&[Program::Stele; 2], settings(), prepare).await;

    let (code, text) = shell("$STELE check cluster", &cluster.urls()[..1]).await;
    assert!(
        code == 5 && text.contains("another member answers"),
        "{text}"
    );

    let (code, text) = shell("$STELE check cluster", &cluster.urls()).await;
    assert!(code == 1 && text.contains("keys up to revision"), "{text}");
}

/// As in Bitnami's chart, each member advertises its own URL and a common one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_common_url_hides_no_dead_member_and_is_no_trouble() {
    let mut common = String::new();
    let prepare = |number, server: &mut Server| {
        if number == 0 {
            common = server.url().replace("127.0.0.1", "localhost");
        }
        advertise(server, &format!("{},{common}", server.url()));
    };
    let names = ["first", "second", "line\nbreak"];
    let cluster = Cluster::start_named(&names, settings(), prepare).await;
    let mut cluster = cluster.unwrap();
    let first = &cluster.urls()[..1];

    let in_terminal = "script -qec '$STELE status --cluster --command-timeout=2m' /dev/null";
    let (code, text) = shell(in_terminal, first).await;
    assert!(code == 0 && !text.contains("no status"), "{text}");
    let (code, text) = shell("$STELE check cluster", first).await;
    assert_eq!(code, 0, "{text}");

    cluster.lead(0).await;
    cluster.servers[2].stop().await;
    let (code, text) = shell("$STELE check cluster", first).await;
    assert_eq!(code, 5, "{text}");
    assert!(text.contains(r"(line\nbreak): "), "{text}");
}

/// A Service may lead to the right member once, and to another one for the next connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_common_url_is_not_used_if_the_endpoints_have_each_member() {
    let service = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    service.set_nonblocking(true).unwrap();
    let common = format!("http://{}", service.local_addr().unwrap());
    let prepare = |_, server: &mut Server| advertise(server, &common);
    let cluster = Cluster::start_with(&[Program::Stele; 3], settings(), prepare).await;

    let (code, text) = shell("$STELE check cluster", &cluster.urls()).await;
    assert_eq!(code, 0, "{text}");
    assert!(service.accept().is_err(), "the common URL was dialled");
}

/// The members sign with different keys. etcd before 3.5.3 and later releases reject each other's tokens too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_rejects_the_token_of_another_gets_its_own_login() {
    let prepare = |number: usize, server: &mut Server| {
        let name = ["rsa.pub", "p521.pub"][number];
        let key = format!("{}/tests/data/jwt/{name}", env!("CARGO_MANIFEST_DIR"));
        let flag = format!("--auth-token=jwt,priv-key={key},sign-method=HS512");
        server.settings_mut().arguments.push(flag);
    };
    let cluster = Cluster::start_with(&[Program::Stele; 2], settings(), prepare).await;
    enable_auth(&cluster.root(0).await).await;

    let checked = run_stele("check cluster", &cluster.urls(), true).await;
    assert!(checked.status.success(), "{}", printed(&checked));
}

/// The member's client URL cannot be reached, as from outside a tunnel. Its peers tell whether it runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_move_fails_while_a_voter_is_down() {
    let unused = Server::create(settings());
    let prepare = |number, server: &mut Server| {
        if number == 2 {
            advertise(server, &unused.url());
        }
    };
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings(), prepare).await;
    let first = &cluster.urls()[..1];
    cluster.lead(0).await;

    let (code, text) = shell("$STELE check move", first).await;
    assert!(
        code == 0 && text.contains("not checked for member2"),
        "{text}"
    );

    cluster.servers[2].stop().await;
    let wait = Wait::until("the peers have noticed the stop");
    loop {
        let (code, text) = shell("$STELE check move", first).await;
        if code == 1 && text.contains("fail  peers    the voter member2") {
            break;
        }
        wait.again(text).await;
    }
}

/// The values compress well, so the members report a small size. Only a snapshot shows the real one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_store_is_compared_without_storing_it() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], settings()).await;
    let client = cluster.servers[0].client();
    for number in 0..105 {
        client.put(format!("{number}"), vec![7; 1_000_000]).await;
    }
    for number in cluster.voters() {
        cluster.servers[number].stop().await;
    }
    cluster.restart_all().await;

    // The limit is in blocks of 512 bytes. A larger file ends the command with SIGXFSZ.
    let (code, text) = shell("ulimit -f 2000; $STELE check cluster", &cluster.urls()).await;
    assert_eq!(code, 0, "{text}");
    let expected = "the 2 members have the same data at revision 106\nnot compared: passwords, the \
        TTLs of leases, and removed members, because the store has more than 100 MB\n";
    assert!(text.starts_with(expected), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_find_a_different_key_lease_user_and_role() {
    let dir = tempfile::tempdir().unwrap();
    for (colour, lease) in [("red", 0xa), ("blue", 0xb)] {
        let fill = async |client: &Client| {
            client.put("line\nbreak", format!("secret {colour}")).await;
            client.grant(lease, 3600).await;
            add_user(client, colour).await;
            let name = colour.to_owned();
            client.must(AuthRoleAddRequest { name }).await;
        };
        save(&dir, colour, fill).await;
    }
    let cluster = restored_cluster(&dir, &["red", "blue"]).await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert_eq!(code, 1, "{text}");
    let lease = "lease 000000000000000b";
    for item in [
        r#"key "line\nbreak""#,
        lease,
        r#"user "blue""#,
        r#"role "red""#,
    ] {
        assert!(text.lines().any(|line| line == item), "{item}: {text}");
    }
    assert!(!text.contains("secret"), "{text}");
}

/// The history is right, so the members' hashes and snapshots are equal. The keys are on different pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_current_values_are_named_at_any_size() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], settings()).await;
    for number in 10..50 {
        cluster
            .root(1)
            .await
            .put(format!("{number}"), "right")
            .await;
    }
    cluster.servers[1].stop().await;
    for key in ["10", "49"] {
        falsify_value(&cluster.servers[1], key, "right", "wrong");
    }
    cluster.restart(1, None).await;

    let by_snapshots = shell("$STELE check cluster", &cluster.urls()).await;
    for (code, text) in [by_snapshots, check_through_calls(&cluster, "").await] {
        assert_eq!(code, 1, "{text}");
        let keys = text.lines().filter(|line| line.starts_with("key"));
        assert_eq!(
            Vec::from_iter(keys),
            [r#"key "10""#, r#"key "49""#],
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_find_a_difference_that_only_the_history_has() {
    let dir = red_and_blue().await;
    let cluster = restored_cluster(&dir, &["red", "blue"]).await;
    cluster.root(0).await.put("colour", "green").await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert!(
        code == 1 && text.contains("differ in their history"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_name_a_key_although_the_compacted_revisions_differ() {
    let dir = tempfile::tempdir().unwrap();
    for (colour, compacted) in [("red", 2), ("blue", 3)] {
        let fill = async |client: &Client| {
            client.put("first", "same").await;
            client.put("second", "same").await;
            client.put("colour", colour).await;
            client.compact(compacted).await;
        };
        save(&dir, colour, fill).await;
    }
    let cluster = restored_cluster(&dir, &["red", "blue"]).await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert!(code == 1 && text.contains("\nkey \"colour\"\n"), "{text}");
}

/// This is when the runbook calls for the check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_find_a_difference_during_the_alarm_corrupt() {
    let dir = red_and_blue().await;
    let cluster = restored_cluster(&dir, &["red", "blue"]).await;
    let root = cluster.root(0).await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: cluster.id(1, &root).await,
        alarm: AlarmType::Corrupt.into(),
    };
    root.must(alarm).await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert!(code == 1 && text.contains("keys up to revision"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_tell_a_member_that_lags_from_one_that_differs() {
    let cluster = Cluster::start(&[Program::Stele; 3], settings().behind_proxy()).await;
    cluster.lead(0).await;
    cluster.set_links(2, Mode::Hold, Mode::Hold);
    cluster.root(0).await.put("missed", "for now").await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert!(code == 5 && text.contains("(member2) lags"), "{text}");
    assert!(text.contains("(member2) has applied entry"), "{text}");

    cluster.network.heal();
    cluster.root(2).await.must(get_request("missed")).await;
    let (code, text) = check_through_calls(&cluster, "").await;
    assert_eq!(code, 0, "{text}");
}

/// A learner computes no hash. This one gets its data from the blue member, which then leaves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_find_a_different_key_on_a_learner() {
    let dir = red_and_blue().await;
    let mut cluster = restored_cluster(&dir, &["red", "blue"]).await;
    cluster.lead(1).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 1).await;
    cluster.lead(0).await;
    cluster.remove(1, 0).await;

    let (code, text) = check_through_calls(&cluster, "").await;
    assert!(code == 1 && text.contains("\nkey \"colour\"\n"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_agree_with_auth_a_learner_and_clients_that_write_and_compact() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], settings()).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 0).await;
    enable_auth(&cluster.root(0).await).await;

    let root = cluster.servers[0].client().log_in(ROOT).await.unwrap();
    let options = format!("--user={ROOT}:{PASSWORD}");
    let writing = async {
        for id in 1.. {
            root.grant(id, 3600).await;
            let revision = root.put(format!("{}", id % 100), "value").await;
            root.must(LeaseRevokeRequest { id }).await;
            if id % 50 == 0 {
                let physical = false;
                root.must(CompactionRequest { revision, physical }).await;
            }
        }
    };
    let checking = async {
        for _ in 0..5 {
            let (code, text) = check_through_calls(&cluster, &options).await;
            assert_eq!(code, 0, "{text}");
            assert!(
                text.contains("all but the current keys of learner"),
                "{text}"
            );
        }
    };
    tokio::select! {
        () = writing => unreachable!("the writer has no end"),
        () = checking => {}
    }
}
