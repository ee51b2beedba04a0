//! An operator's first start: beside etcd's data, as the wrong user, under a supervisor.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::command_line::output_of;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;

/// Runs a shell command in `dir`, in which `stele` is the binary under test.
fn shell(dir: &Path, line: &str) -> (i32, String) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"stele() {{ "$STELE" "$@"; }}; {line}"#)]);
    output_of(shell.env("STELE", Program::Stele.path()).current_dir(dir))
}

/// Stops every start that gets as far as opening its data directory.
const AUDIT_LOG: &str = "/dev/null/audit";

/// The error with which a server stops.
fn start_error(dir: &Path, flags: &str) -> String {
    let (code, log) = shell(dir, &format!("stele {flags} --stele-audit-log {AUDIT_LOG}"));
    assert_eq!(code, 1, "{log}");
    let line: serde_json::Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    line["error"].as_str().unwrap().to_owned()
}

/// A snapshot with the key `moved` at revision 2.
async fn snapshot() -> Vec<u8> {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let put = put_request(&"moved".into(), &"yes".into(), 0);
    server.clients().kv.put(put).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let save = format!("stele snapshot save db --endpoints {}", server.url());
    assert_eq!(shell(dir.path(), &save).0, 0);
    fs::read(dir.path().join("db")).unwrap()
}

#[tokio::test]
async fn etcds_data_stops_the_start_and_the_printed_command_imports_it() {
    let snapshot = snapshot().await;
    let named = "--name m1 --initial-advertise-peer-urls http://127.0.0.1:1";
    let spaced = r#"--data-dir "etcd's data""#;
    for (flags, etcd_dir, new_dir, afterwards) in [
        ("", "default.etcd", "default.stele", AUDIT_LOG),
        (named, "m1.etcd", "m1.stele", AUDIT_LOG),
        (spaced, "etcd's data", "etcd's data/stele", "was imported"),
    ] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let snap = dir.join(etcd_dir).join("member/snap");
        fs::create_dir_all(&snap).unwrap();
        fs::write(snap.join("db"), &snapshot).unwrap();

        let error = start_error(dir, flags);
        assert!(error.contains("lacks the last acknowledged"), "{error}");
        assert!(!dir.join(new_dir).exists());
        let import = error
            .lines()
            .find(|line| line.contains("--skip-hash-check"));
        let (code, text) = shell(dir, import.unwrap());
        assert_eq!(code, 0, "{text}");
        let (_, keys) = shell(dir, &format!(r#"stele inspect "{new_dir}" list"#));
        assert!(keys.contains("moved"), "{keys}");
        let error = start_error(dir, flags);
        assert!(error.contains(afterwards), "{error}");
    }
}

#[test]
fn etcds_data_is_left_alone_if_the_options_name_another_directory() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("default.etcd/member")).unwrap();
    for flags in ["--name other", "--data-dir default.stele"] {
        let error = start_error(dir.path(), flags);
        assert!(error.contains(AUDIT_LOG), "{error}");
    }
}

#[tokio::test]
async fn a_restore_raises_the_revision_beyond_32_bits() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("db"), snapshot().await).unwrap();
    let restore = |by: i64| {
        let line = format!("stele snapshot restore db --mark-compacted --bump-revision {by}");
        shell(dir.path(), &line).1
    };
    assert!(restore(i64::MAX).contains("would raise the revision above"));
    assert!(restore(5_000_000_000).contains("at revision 5000000002"));
}

#[test]
fn a_directory_of_another_user_is_named_as_such() {
    const NOBODY: u32 = 65534;
    // Another user may not be able to reach the target directory. `cp` makes the copy,
    // because a file that this process has open for writing cannot be executed.
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(
        shell(dir.path(), r#"cp "$STELE" stele && chmod 755 stele"#).0,
        0
    );
    let mut command = Command::new(dir.path().join("stele"));
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let (code, log) = output_of(command.arg("--data-dir=/usr/stele-test"));
    assert_eq!(code, 1);
    assert!(
        log.contains("/usr belongs to user 0 and this process"),
        "{log}"
    );
}

#[tokio::test]
async fn systemd_is_notified_on_a_path_and_on_an_abstract_socket() {
    let dir = tempfile::tempdir().unwrap();
    let name = dir.path().join("notify").display().to_string();
    for (variable, address) in [
        (name.clone(), SocketAddr::from_pathname(&name)),
        (format!("@{name}"), SocketAddr::from_abstract_name(&name)),
    ] {
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let settings = Settings::new(Program::Stele).variable("NOTIFY_SOCKET", &variable);
        let _server = Server::start(settings).await;
        let mut message = [0; 64];
        let length = socket.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1\n");
    }
}

#[tokio::test]
async fn the_log_may_be_a_file_url_in_a_missing_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("missing/etcd.log");
    let settings = Settings::new(Program::Stele)
        .log_level("info")
        .argument("--enable-log-rotation")
        .argument(&format!("--log-outputs=file://{}", path.display()));
    Server::start(settings).await.terminate().await;
    assert!(fs::read_to_string(path).unwrap().contains("starting stele"));
}
