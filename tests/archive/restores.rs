//! Restores the moments of one line, and uses the result.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, LeaseRevokeRequest,
};

use crate::place::{Place, metric, newest, state, wait_for_log};
use crate::support::child::Command;
use crate::support::client::{Client, PASSWORD, ROOT};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_request};
use crate::support::wait::Wait;

pub async fn enable_auth(client: &Client) {
    let root = AuthUserAddRequest {
        name: ROOT.into(),
        password: PASSWORD.into(),
        ..AuthUserAddRequest::default()
    };
    client.must(root).await;
    let (user, role) = (ROOT.into(), ROOT.into());
    client.must(AuthUserGrantRoleRequest { user, role }).await;
    client.must(AuthEnableRequest {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_revision_and_time_restores_across_restarts() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    let endpoints = format!("--endpoints={}", server.url());
    place
        .stele(&["quota", "set", "few/", "--keys=1", &endpoints])
        .unwrap();
    let (mut states, mut times) = (Vec::new(), Vec::new());
    for round in 1..=3 {
        let client = server.client();
        client.grant(round, 600).await;
        for key in ["few/1", "few/2", "large", "small"] {
            let value = vec![round as u8; if key == "large" { 100_000 } else { 1 }];
            let put = client.call(put_request(&key.into(), &value.into(), round));
            assert_eq!(put.await.is_ok(), key != "few/2");
            states.push(state(&client).await);
        }
        let line = place.wait_for(states[states.len() - 1].0).await;
        times.push((newest(&line)["time"].clone(), states[states.len() - 1]));
        let revoked = client.must(LeaseRevokeRequest { id: round }).await;
        states.push(state(&client).await);
        client.compact(revoked.header.unwrap().revision).await;
        match round {
            2 => server.kill(),
            _ => server.stop().await,
        }
        server.restart().await;
    }
    let last = (
        server.client().put("last", "").await,
        state(&server.client()).await.1,
    );
    // A member that stops writes its last segment first.
    server.stop().await;
    assert_eq!(place.restore(&[]), Ok(last));

    let lines = place.lines();
    assert!(lines.len() == 1 && lines[0]["bases"] == 1, "{lines:?}");
    states.dedup();
    for state in states {
        assert_eq!(place.restore_revision(state.0), Ok(state));
    }
    for (time, state) in times {
        assert_eq!(
            place.restore(&["--time", time.as_str().unwrap()]),
            Ok(state)
        );
    }
    let refusal = |option| place.restore(&[option]).unwrap_err();
    assert!(refusal("--revision=99").contains("the newest state in the archive is revision 14"));
    assert!(refusal("--time=1h ago").contains("the oldest state in the archive is revision 1"));
    assert!(refusal("--time=2999-01-01 00:00").contains("is in the future"));
    assert!(refusal("--line=none").contains("has no line \"none\""));
    assert!(
        place
            .tool("verify", &[])
            .unwrap()
            .ends_with("the archive is sound\n")
    );
    let exists = place.tool("restore", &["archive"]).unwrap_err();
    assert!(exists.contains("exists; remove it"), "{exists}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_prefix_comes_back_after_its_history_is_compacted() {
    let place = Place::directory();
    let server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    let client = server.client();
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        client.put(key, "old").await;
    }
    let before = client.delete("a/3", "").await;
    client.delete("a/", "c").await;
    let last = client.put("a/new", "new").await;
    client.compact(last).await;
    place.wait_for(last).await;
    place.restore_revision(before).unwrap();

    let endpoints = format!("--endpoints={}", server.url());
    let restore = |more: &[&str]| {
        place.stele(
            &[
                &["restore-range", "a/", "--from=restored.db", &endpoints],
                more,
            ]
            .concat(),
        )
    };
    assert_eq!(
        restore(&["--delete-later-keys"]).unwrap(),
        "put a/1\nput a/2\ndelete a/new\n2 put back, 1 deleted\n"
    );
    assert_eq!(client.must(get_request("a/2")).await.kvs[0].value, "old");
    assert_eq!(client.count("b", 0).await, 0);
    assert_eq!(
        restore(&["--revision=4"]).unwrap(),
        "put a/3\n1 put back, 0 deleted\n"
    );
    assert!(
        restore(&["--revision=7"])
            .unwrap_err()
            .contains("has the revisions 1 to 6, but not 7")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_archive_has_a_token_and_an_encrypted_one_has_no_value() {
    for (place, is_plain) in [
        (Place::directory(), true),
        (Place::directory().encrypted(), false),
    ] {
        let mut server = Server::start(place.settings()).await;
        place.wait_for(1).await;
        enable_auth(&server.client()).await;
        let client = server.client().log_in(ROOT).await.unwrap();
        // LZ4 leaves such text as it is.
        let value = "Zq7wXk29vBn4LpRt";
        client.put("key", value).await;
        let expected = state(&client).await;
        place.wait_for(expected.0).await;
        server.stop().await;
        let stored = Vec::from_iter(place.objects().iter().flat_map(|it| fs::read(it).unwrap()));
        let has = |text: &str| stored.windows(text.len()).any(|it| it == text.as_bytes());
        assert!(!has(client
            .token
            .as_ref()
            .unwrap()
            .split_once('.')
            .unwrap()
            .0));
        assert_eq!(has(value), is_plain);
        assert_eq!(place.restore(&[]), Ok(expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_objects_expire_and_the_rest_verifies() {
    let place = Place::directory();
    let mut other = Server::start(place.settings().argument("--initial-cluster-token=other")).await;
    place.wait_for(1).await;
    other.stop().await;
    let foreign = place.objects();
    let mut server = Server::start(place.settings().argument("--stele-archive-retention=3s")).await;
    let wait = Wait::until("the first run has expired").every_ms(100);
    let mut first_start = None;
    for number in 0.. {
        let revision = server.client().put("key", number.to_string()).await;
        if first_start.is_none() {
            place.wait_for(revision).await;
            server.stop().await;
            let mut objects = place.objects().into_iter();
            first_start = objects.find(|it| it.ends_with("start") && !foreign.contains(it));
            server.restart().await;
        } else if first_start.as_ref().is_some_and(|start| !start.exists())
            && place
                .lines()
                .iter()
                .any(|it| it["bases"].as_u64() > Some(1))
        {
            break;
        }
        wait.again(number).await;
    }
    let expected = state(&server.client()).await;
    place.wait_for(expected.0).await;
    server.stop().await;
    assert!(foreign.iter().all(|object| object.exists()));
    let line = place.wait_for(expected.0).await;
    let oldest = line["restores"][0]["from"]["revision"].as_i64().unwrap();
    assert!(
        oldest >= 2 && line["gaps"] == serde_json::json!([]),
        "{line}"
    );
    let name = format!("--line={}", line["line"].as_str().unwrap());
    assert_eq!(place.restore(&[&name]), Ok(expected));
    assert_eq!(place.restore_revision(oldest).unwrap().0, oldest);
    let verified = place.tool("verify", &["--all"]).unwrap();
    assert!(verified.contains("has the same hash"), "{verified}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_bases_expire_while_no_segment_can_be_written() {
    let place = Place::directory();
    let server = Server::start(place.settings().argument("--stele-archive-retention=6s")).await;
    place.wait_for(1).await;
    let bases = || place.lines()[0]["bases"].as_u64().unwrap();
    let wait = Wait::until("there are three bases").every_ms(100);
    while bases() < 3 {
        wait.again(server.client().put("key", "").await).await;
    }
    place.wait_for(server.client().put("key", "").await).await;
    let run = fs::read_dir(place.path("archive")).unwrap().next().unwrap();
    let log = run.unwrap().path().join("log");
    fs::rename(&log, place.path("away")).unwrap();
    fs::write(&log, "").unwrap();
    server.client().put("key", "").await;
    let wait = Wait::until("the oldest base has expired").every_ms(100);
    while bases() > 2 {
        wait.again(bases()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes 600 MB; `make archive` runs it"]
async fn writes_go_on_without_the_archive_and_a_long_outage_leaves_a_gap() {
    let place = Place::directory();
    let server = Server::start(place.settings().argument("--unsafe-no-fsync")).await;
    let (client, dir) = (server.client(), place.path("archive"));
    let set_away = |is_away| match is_away {
        true => fs::rename(&dir, place.path("away")).and_then(|()| fs::write(&dir, "")),
        false => fs::remove_file(&dir).and_then(|()| fs::rename(place.path("away"), &dir)),
    };
    place.wait_for(1).await;
    set_away(true).unwrap();
    client.put("short", "").await;
    let during = state(&client).await;
    wait_for_log(&server, "failed to write the archive").await;
    let wait = Wait::until("the age grows");
    while let age @ ..2.0 = metric(&server, "stele_archive_age_seconds").await {
        wait.again(age).await;
    }
    set_away(false).unwrap();
    place.wait_for(during.0).await;

    set_away(true).unwrap();
    // More than the raft log keeps for the archive.
    let value = bytes::Bytes::from(vec![1; 1 << 20]);
    for _ in 0..600 {
        let revision = client.put("long", value.clone()).await;
        if revision % 50 == 0 {
            client.compact(revision).await;
        }
    }
    let after = state(&client).await;
    set_away(false).unwrap();
    let line = place.wait_for(after.0).await;
    assert_eq!(line["gaps"].as_array().unwrap().len(), 1, "{line}");
    wait_for_log(&server, "the archive has a gap").await;
    assert_eq!(place.restore(&[]), Ok(after));
    assert_eq!(place.restore_revision(during.0), Ok(during));
    assert!(
        place
            .restore_revision(500)
            .unwrap_err()
            .contains("the archive has a gap")
    );
    assert!(
        place
            .tool("verify", &[])
            .unwrap()
            .contains("the archive has a gap")
    );
    // The segments before the gap are checked too. Damage the last of them, because an earlier one
    // is not needed if the next repeats its entries.
    let segments = place.objects_in("log");
    let first_run = segments[0].parent();
    let last = segments.iter().rfind(|path| path.parent() == first_run);
    fs::write(last.unwrap(), "").unwrap();
    assert!(
        place
            .tool("verify", &[])
            .unwrap_err()
            .contains("is damaged")
    );
    while let age @ 2.0.. = metric(&server, "stele_archive_age_seconds").await {
        wait.again(age).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_directory_gets_a_new_base_that_other_users_cannot_read() {
    let place = Place::directory();
    let server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    place.set_away(true);
    fs::create_dir_all(place.path("archive")).unwrap();
    place.wait_for(server.client().put("key", "").await).await;
    assert_eq!(place.restore(&[]), Ok(state(&server.client()).await));
    let run = fs::read_dir(place.path("archive")).unwrap().next().unwrap();
    assert_eq!(run.unwrap().metadata().unwrap().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn bad_options_end_the_start_with_their_cause() {
    for (options, cause) in [
        (
            &["--stele-archive=https://example.invalid/b"][..],
            "use s3://BUCKET/PREFIX",
        ),
        (&["--stele-archive=s3:/bucket"], "use s3://BUCKET/PREFIX"),
        (&["--stele-archive=s3://<bucket>"], "use s3://BUCKET/PREFIX"),
        (&["--stele-archive=~/archive"], "use $HOME"),
        (&["--stele-archive-restore"], "needs --stele-archive"),
        (
            &[
                "--stele-archive=a",
                "--stele-archive-restore",
                "--initial-cluster=test=http://127.0.0.1:1,b=http://127.0.0.1:2",
            ],
            "needs --initial-cluster-state auto",
        ),
        (&["--stele-archive=file://relative"], "file:///DIRECTORY"),
        (
            &["--stele-archive=s3://id:hidden@bucket"],
            "must not contain credentials",
        ),
        (
            &[
                "--stele-archive=s3://bucket?key=hidden",
                "--log-level=debug",
            ],
            "must not contain credentials or a query",
        ),
        (
            &["--stele-archive=a", "--stele-archive-key-file=none"],
            "cannot read the key file",
        ),
        (
            &["--stele-archive=a", "--stele-archive-retention=7"],
            "such as 12h or 30d",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = options
            .iter()
            .fold(Settings::new(Program::Stele), |it, option| {
                it.argument(option)
            });
        settings.working_dir = Some(dir.path().to_owned());
        let mut server = Server::create(settings);
        server.spawn();
        let log = server.wait_until_ready().await.unwrap_err();
        assert!(log.contains(cause) && !log.contains("hidden"), "{log}");
    }
}

/// `tests/formats/make-archive.sh` has made this sample. Each format needs one.
#[test]
fn an_archive_of_format_1_restores() {
    let sample = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/formats/archives/archive-1.tar.gz"
    );
    for (mut place, name) in [
        (Place::directory(), "plain"),
        (Place::directory().encrypted(), "sealed"),
    ] {
        let unpacked = Command::new("tar")
            .args(["xzf", sample])
            .current_dir(&place.dir)
            .status();
        assert!(unpacked.unwrap().success());
        place.url = name.to_owned();
        let states = fs::read_to_string(place.path(&format!("{name}.states"))).unwrap();
        assert_eq!(states.lines().count(), 4);
        for (revision, hash) in states.lines().map(|line| line.split_once(' ').unwrap()) {
            let state = (revision.parse().unwrap(), hash.parse().unwrap());
            assert_eq!(place.restore_revision(state.0), Ok(state));
        }
        assert!(
            place
                .tool("verify", &["--all", "--ended"])
                .unwrap()
                .contains("has the same hash")
        );
    }
}
