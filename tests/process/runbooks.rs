//! Tests what operators meet in a restore, with a damaged store, and before a certificate expires.

use std::fs;
use std::path::Path;

use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::support::web::fetch;

fn run_in(dir: &Path, program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program)
        .current_dir(dir)
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a server with one key, and saves its snapshot as `saved` beside the data directory.
async fn saved() -> (Server, impl Fn(&[&str]) -> String) {
    let server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("saved/key", "value").await;
    let dir = server.data_dir().with_file_name("");
    let program = Program::Stele.path().canonicalize().unwrap();
    let stele = move |arguments: &[&str]| run_in(&dir, &program, arguments);
    stele(&["snapshot", "save", "saved", "--endpoints", &server.url()]);
    (server, stele)
}

#[tokio::test]
async fn a_server_follows_its_folder_and_spares_the_one_restored_in_its_place() {
    let (mut server, stele) = saved().await;
    stele(&["snapshot", "restore", "saved", "--data-dir", "new"]);
    let data = server.data_dir();
    let (member, aside) = (data.join("member"), data.with_file_name("aside"));
    fs::rename(&member, &aside).unwrap();
    fs::rename(data.with_file_name("new").join("member"), &member).unwrap();
    let files = || run_in(&member, "find".as_ref(), &["-printf", "%p %s %T@\n"]);
    let restored = files();
    // These writes need another segment of the log.
    for number in 0..10 {
        server
            .client()
            .put(format!("later/{number}"), vec![1; 1 << 20])
            .await;
    }
    server.stop().await;
    assert_eq!(files(), restored);

    server.restart().await;
    assert_eq!(
        server.client().must(get_request("saved/key")).await.count,
        1
    );
    assert_eq!(server.client().count("later", 0).await, 0);
    server.kill();
    fs::remove_dir_all(&member).unwrap();
    fs::rename(&aside, &member).unwrap();
    server.restart().await;
    assert_eq!(server.client().count("later", 0).await, 10);
}

#[tokio::test]
async fn a_restore_takes_empty_folders_and_early_options_as_etcdutl_does() {
    let (server, stele) = saved().await;
    stele(&[
        "snapshot",
        "--data-dir",
        "",
        "restore",
        "saved",
        "--wal-dir",
        "",
    ]);
    assert!(server.data_dir().with_file_name("default.etcd").exists());
}

#[tokio::test]
async fn a_damaged_file_is_named_with_its_real_path_and_a_remedy() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.stop().await;
    let member = server.data_dir().canonicalize().unwrap().join("member");
    let mut assert_refused = async |words: &str, remedy: &str| {
        server.spawn();
        assert!(!server.wait_for_exit().await.unwrap().success());
        let log = fs::read_to_string(server.log_path()).unwrap();
        let expected = format!("{}/{words}", member.display());
        let is_helpful = |line: &str| line.contains(&expected) && line.contains(remedy);
        assert!(log.lines().any(is_helpful), "{log}");
    };
    fs::rename(member.join("wal"), member.join("away")).unwrap();
    assert_refused("wal contains no raft log", "all volumes are mounted").await;
    fs::rename(member.join("away"), member.join("wal")).unwrap();
    for content in [&b"\0\xff"[..], b""] {
        fs::write(member.join("snap/state/CURRENT"), content).unwrap();
        let shown = if content.is_empty() { r#"\"\""# } else { "" };
        assert_refused(&format!(
            "snap/state: the store is damaged: the file CURRENT must name a MANIFEST file in this \
             folder, but contains {shown}"
        ), "restore a snapshot")
        .await;
    }
}

#[tokio::test]
async fn the_end_of_a_certificate_is_in_the_log_and_in_the_metrics() {
    let mut server = Server::create(Settings::new(Program::Stele));
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let mut arguments = vec![format!(
        "--listen-peer-urls=https://{}",
        server.peer_address()
    )];
    for (option, pem) in [
        ("peer-cert-file", params.self_signed(&key).unwrap().pem()),
        ("peer-key-file", key.serialize_pem()),
    ] {
        let file = server.data_dir().with_file_name(option);
        fs::write(&file, pem).unwrap();
        arguments.push(format!("--{option}={}", file.display()));
    }
    server.settings_mut().arguments.extend(arguments);
    server.restart().await;
    let wait = Wait::until("the warning is logged");
    let log = || fs::read_to_string(server.log_path()).unwrap();
    while !log().contains("a certificate expired at 2020-01-01") {
        wait.again(server.log_tail()).await;
    }
    let (_, page) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
    let series =
        r#"stele_certificate_expiry_timestamp_seconds{option="peer-cert-file"} 1577836800"#;
    assert!(page.contains(series), "{page}");
}

#[tokio::test]
async fn a_restored_store_is_refused_beside_the_log_from_before() {
    let (mut server, stele) = saved().await;
    server.stop().await;
    let old = server.data_dir().with_file_name("old");
    fs::rename(server.data_dir(), &old).unwrap();
    stele(&["snapshot", "restore", "saved", "--data-dir", "data"]);
    let option = format!("--wal-dir={}/member/wal", old.display());
    server.settings_mut().arguments.push(option);
    server.spawn();
    assert!(!server.wait_for_exit().await.unwrap().success());
    assert!(server.log_tail().contains("empty --wal-dir"));
}
