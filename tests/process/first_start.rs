//! Tests an operator's first start: with the default directory, as the wrong user, under a
//! supervisor, as a cluster.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::command_line::output_of;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;

/// Runs a shell command in `dir`. In that command, `stele` calls the binary under test.
fn shell(dir: &Path, line: &str) -> (i32, String) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"stele() {{ "$STELE" "$@"; }}; {line}"#)]);
    output_of(shell.env("STELE", Program::Stele.path()).current_dir(dir))
}

/// A snapshot with the key `moved` at revision 2.
async fn snapshot() -> Vec<u8> {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let put = put_request(&"moved".into(), &"yes".into(), 0);
    server.client().call(put).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let save = format!("stele snapshot save db --endpoints {}", server.url());
    assert_eq!(shell(dir.path(), &save).0, 0);
    fs::read(dir.path().join("db")).unwrap()
}

#[tokio::test]
async fn the_default_directory_is_etcds_unless_the_earlier_default_has_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::new(Program::Stele).argument("--data-dir=");
    settings.working_dir = Some(dir.path().to_owned());
    let [etcds, earlier] = ["test.etcd", "test.stele"].map(|name| dir.path().join(name));
    fs::create_dir(&earlier).unwrap();
    let mut server = Server::start(settings).await;
    server.kill();
    fs::rename(&etcds, earlier).unwrap();
    server.restart().await;
    assert!(!etcds.exists());
}

#[tokio::test]
async fn a_restore_has_etcdutls_default_directory_and_cannot_hide_the_data_there() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("db"), snapshot().await).unwrap();
    for line in [
        "stele snapshot restore db && rm -r default.etcd",
        r#"ln -s "$STELE" etcdutl && ./etcdutl snapshot restore db && rm -r default.etcd"#,
        // etcd's own data.
        "mkdir -p default.etcd/member/snap && touch default.etcd/member/snap/db",
        "! stele snapshot restore db && ! test -e default.stele",
    ] {
        let (code, output) = shell(dir.path(), line);
        assert_eq!(code, 0, "{line}: {output}");
    }
}

#[tokio::test]
async fn two_default_paths_may_lead_to_the_same_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::new(Program::Stele).argument("--data-dir=");
    settings.working_dir = Some(dir.path().to_owned());
    let mut server = Server::start(settings).await;
    server.stop().await;
    std::os::unix::fs::symlink("test.etcd", dir.path().join("test.stele")).unwrap();
    server.restart().await;
}

/// The live data is at `/NAME.etcd`, where etcd's image had it up to 3.5.6. A trial restore then fills
/// the default in the working directory.
#[tokio::test]
async fn the_image_does_not_choose_between_two_default_directories_with_data() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("db"), snapshot().await).unwrap();
    // With slashes in the name, `/NAME.etcd` is in this test's folder.
    let name = format!("{}/live", dir.path().strip_prefix("/").unwrap().display());
    for data_dir in [format!("/{name}.etcd"), format!("{name}.etcd")] {
        let line = format!("stele snapshot restore db --data-dir {data_dir}");
        assert_eq!(shell(dir.path(), &line).0, 0);
    }

    let mut settings = Settings::new(Program::Stele).variable("STELE_IN_IMAGE", "yes");
    settings = settings.argument("--data-dir=");
    settings = settings.argument(&format!("--name={name}"));
    settings.working_dir = Some(dir.path().to_owned());
    let mut server = Server::create(settings);
    server.spawn();
    assert!(!server.wait_for_exit().await.unwrap().success());
    let log = server.log_tail();
    assert!(log.contains(&format!("and /{name}.etcd contain")), "{log}");
}

#[tokio::test]
async fn a_start_does_not_choose_between_two_default_directories_with_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::new(Program::Stele).argument("--data-dir=");
    settings.working_dir = Some(dir.path().to_owned());
    let mut server = Server::start(settings).await;
    server.client().put("live/key", "").await;
    server.stop().await;
    fs::write(dir.path().join("db"), snapshot().await).unwrap();
    let trial = "stele snapshot restore db --data-dir test.stele";
    assert_eq!(shell(dir.path(), trial).0, 0);

    server.spawn();
    assert!(!server.wait_for_exit().await.unwrap().success());
    let log = server.log_tail();
    assert!(log.contains("both test.etcd and test.stele"), "{log}");

    let choice = "--data-dir=test.etcd".to_owned();
    server.settings_mut().arguments.push(choice);
    server.restart().await;
    assert_eq!(server.client().count("live", 0).await, 1);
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
    // Copy the binary, because another user may not have access to Cargo's target directory. Let
    // `cp` write the copy. If this process wrote it, another test's child could inherit the open
    // file, and Linux does not execute a file that is open for writing.
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(
        shell(dir.path(), r#"cp "$STELE" stele && chmod 755 stele"#).0,
        0
    );
    let mut command = Command::new(dir.path().join("stele"));
    if rustix::process::geteuid().is_root() {
        command.user_and_group(NOBODY);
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

#[tokio::test]
async fn three_new_members_log_no_warning() {
    assert_quiet_start("new", Duration::from_secs(5)).await;
}

#[tokio::test]
async fn three_members_with_auto_log_no_warning() {
    assert_quiet_start("auto", Duration::from_secs(30)).await;
}

/// Members may warn that they are waiting only if the start takes longer than `usual_time`.
async fn assert_quiet_start(state: &str, usual_time: Duration) {
    let mut excused = vec![
        "slow fdatasync",
        "slow disk",
        "took too long",
        "the host is overloaded",
        "the disk cannot hold twice the quota",
    ];
    let option = format!("--initial-cluster-state={state}");
    let settings = Settings::new(Program::Stele).argument(&option);
    let began = Instant::now();
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    cluster.servers[0].client().put("key", "value").await;
    println!("{state}: ready after {:.1?}", began.elapsed());
    if began.elapsed() > usual_time {
        excused.extend(["waiting to", "cannot publish", "failed to connect"]);
    }

    // At the harness's log level, every line is a warning or an error.
    for server in &cluster.servers {
        let log = fs::read_to_string(server.log_path()).unwrap();
        for line in log.lines() {
            assert!(excused.iter().any(|words| line.contains(words)), "{line}");
            println!("excused: {line}");
        }
    }
}
