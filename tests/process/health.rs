//! Tests that `stele healthcheck` finds a member's listener by reading the options of the member's
//! process.

use std::process::Command;

use crate::command_line::output_of;
use crate::support::ports::{Port, free_port};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;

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
    std::fs::write(&file, options.to_string()).unwrap();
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
