//! Tests that `stele healthcheck` finds a member's listener by reading the options of the member's
//! process, and what it and `stele status` say about a damaged member.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::command_line::output_of;
use crate::support::child::Command;
use crate::support::ports::{Port, free_port};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_request};
use crate::support::wait::Wait;

const TLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls");

fn healthcheck(pid: u32, args: &[&str]) -> (i32, String) {
    let mut command = Command::new(Program::Stele.path());
    output_of(
        command
            .args(["healthcheck", &format!("--pid={pid}")])
            .args(args),
    )
}

fn check(server: &Server, args: &[&str]) -> (i32, String) {
    healthcheck(server.process_id().unwrap(), args)
}

fn check_as(server: &Server, client: &str) -> (i32, String) {
    let cert = format!("--cert={TLS}/{client}.pem");
    check(server, &[&cert, &format!("--key={TLS}/{client}.key")])
}

#[tokio::test]
async fn the_exit_code_follows_the_members_health() {
    let settings = Settings::new(Program::Stele)
        .argument("--host-whitelist=db.example")
        .argument("--quota-backend-bytes=1");
    let server = Server::start(settings).await;
    assert_eq!(
        check(&server, &[]),
        (0, format!("{} is healthy\n", server.url()))
    );

    let put = put_request(&"over".into(), &"the quota".into(), 0);
    server.client().call(put).await.unwrap_err();
    let (code, text) = check(&server, &[]);
    assert!(code == 1 && text.contains("unhealthy (503"), "{text}");
}

/// Flips a bit of `part` in each table below `dir` that contains it.
pub(crate) fn damage_tables(dir: &Path, part: &[u8]) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            damage_tables(&path, part);
        } else if path.extension().is_some_and(|it| it == "sst") {
            let bytes = fs::read(&path).unwrap();
            if let Some(offset) = bytes.windows(part.len()).position(|it| it == part) {
                let file = fs::File::options().write(true).open(&path).unwrap();
                file.write_all_at(&[part[0] ^ 1], offset as u64).unwrap();
            }
        }
    }
}

/// The damaged key is the first one, which `/health` reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_sole_member_passes_and_its_status_names_the_file() {
    const MARK: &str = "stele: this member is damaged: ";
    let settings = Settings::new(Program::Stele)
        .argument("--stele-scrub-period=1s")
        .argument("--stele-cache-bytes=1");
    let mut server = Server::start(settings).await;
    let endpoints = format!("--endpoints={}", server.url());
    let status = |form| {
        let args = ["status", "--cluster", "--command-timeout=10m", "-w", form];
        let (code, text) = output_of(
            Command::new(Program::Stele.path())
                .args(args)
                .arg(&endpoints),
        );
        assert_eq!(code, 0, "{text}");
        text
    };
    // No byte repeats, so compression leaves the value as it is.
    let value = Vec::from_iter(0..=u8::MAX);
    server.client().put("a", value.clone()).await;
    assert!(!status("simple").contains(MARK));

    // A restart writes the tables.
    server.stop().await;
    server.restart().await;
    damage_tables(&server.data_dir(), &value[100..116]);
    let wait = Wait::until("the status shows the damage");
    while !status("simple").contains(MARK) {
        wait.again(server.log_tail()).await;
    }
    for form in ["simple", "table", "json"] {
        let text = status(form);
        assert!(text.contains(MARK) && text.contains(".sst"), "{text}");
    }
    server.client().call(get_request("a")).await.unwrap_err();
    let (code, text) = check(&server, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn another_program_is_no_healthy_member() {
    let (code, text) = healthcheck(std::process::id(), &[]);
    assert!(code == 1 && text.contains("no member is running"), "{text}");
}

#[tokio::test]
async fn the_listener_may_come_from_a_configuration_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let file = format!("{path}/etcd.yaml");
    let mut server =
        Server::create(Settings::new(Program::Stele).variable("ETCD_CONFIG_FILE", &file));
    let options = serde_json::json!({
        "data-dir": server.data_dir(),
        "listen-peer-urls": server.peer_url(),
        "listen-client-urls": server.url(),
        "listen-client-http-urls": format!("unix://{path}/http"),
    });
    fs::write(&file, options.to_string()).unwrap();
    server.spawn();
    server.wait_until_ready().await.unwrap();
    assert_eq!(
        check(&server, &[]),
        (0, format!("unix://{path}/http is healthy\n"))
    );
}

/// Starts a member whose HTTP listener requires a client certificate from `authority`.
async fn with_client_certificates(authority: &str, port: &Port) -> Server {
    let settings = Settings::new(Program::Stele)
        .argument(&format!(
            "--listen-client-http-urls=https://127.0.0.1:{port}"
        ))
        .argument(&format!("--cert-file={TLS}/server.pem"))
        .argument(&format!("--key-file={TLS}/server.pem"))
        .argument(&format!("--trusted-ca-file={TLS}/{authority}"));
    Server::start(settings).await
}

#[tokio::test]
async fn the_members_own_certificate_is_the_default() {
    let port = free_port();
    let server = with_client_certificates("users-ca.pem", &port).await;
    let (code, text) = check(&server, &[]);
    assert!(code == 0 && text.contains("is healthy"), "{text}");
    let (code, text) = check_as(&server, "version-1-p256");
    assert_eq!(code, 1, "{text}");
}

#[tokio::test]
async fn a_member_that_refuses_its_own_certificate_passes() {
    let port = free_port();
    let server = with_client_certificates("ca.pem", &port).await;
    let (code, text) = check(&server, &[]);
    assert!(code == 0 && text.contains("set ETCDCTL_CERT"), "{text}");
    let (code, text) = check_as(&server, "version-1-p256");
    assert!(code == 0 && text.contains("is healthy"), "{text}");
}
