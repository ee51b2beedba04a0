//! Runs MinIO on loopback, and tests what only an S3 server can show.
//!
//! Every process gets keys and an endpoint, so that none asks a cloud's metadata address.

use std::fs::{self, File};
use std::path::Path;

use crate::founding::WAITING;
use crate::place::{Place, start_empty, state, wait_for_log};
use crate::support::child::{Child, Command};
use crate::support::ports::{Port, free_port};
use crate::support::process::Server;
use crate::support::wait::Wait;
use crate::support::web::fetch;

const KEY_ID: &str = "stele-tests";
const SECRET: &str = "no secret at all";

/// Dropping it kills the server.
pub struct S3 {
    port: Port,
    console_port: Port,
    child: Option<Child>,
}

impl S3 {
    /// Starts a server with the bucket `backup`.
    pub async fn start() -> (S3, Place) {
        let (mut place, port, console_port) = (Place::directory(), free_port(), free_port());
        fs::create_dir_all(place.path("s3/backup")).unwrap();
        place.url = "s3://backup/a cluster".to_owned();
        place.variables = vec![
            ("AWS_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
            // The second takes precedence, so a value that the test inherits has no effect.
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}")),
            ("AWS_ENDPOINT_URL_S3", format!("http://127.0.0.1:{port}")),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        let mut s3 = S3 {
            port,
            console_port,
            child: None,
        };
        s3.restart(place.dir.path()).await;
        (s3, place)
    }

    pub async fn restart(&mut self, dir: &Path) {
        let (address, log) = (format!("127.0.0.1:{}", self.port), dir.join("s3.log"));
        let output = File::create(&log).unwrap();
        let child = Command::new(std::env::var_os("STELE_MINIO").unwrap_or("minio".into()))
            .args(["server", "s3", "--certs-dir=certs", "--address", &address])
            .arg(format!("--console-address=127.0.0.1:{}", self.console_port))
            .envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", SECRET)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
            .current_dir(dir)
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        self.child = Some(child.expect("MinIO starts; `make archive` installs it"));
        let wait = Wait::until("the S3 server is ready");
        while !matches!(
            fetch(&address, "GET", "/minio/health/cluster").await,
            Ok((200, _))
        ) {
            wait.again(fs::read_to_string(&log)).await;
        }
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn a_base_of_several_parts_restores_with_and_without_a_key() {
    for is_encrypted in [false, true] {
        let (_s3, place) = S3::start().await;
        let place = if is_encrypted {
            place.encrypted()
        } else {
            place
        };
        let mut server = Server::start(place.settings().argument("--stele-archive=")).await;
        for number in 0..20 {
            server
                .client()
                .put(number.to_string(), vec![number; 1_000_000])
                .await;
        }
        server.stop().await;
        server.settings_mut().arguments.pop();
        server.restart().await;
        place.wait_for(server.client().put("last", "").await).await;
        assert_eq!(place.restore(&[]), Ok(state(&server.client()).await));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn a_wrong_bucket_or_secret_is_reported_and_only_a_member_with_data_serves() {
    let (mut s3, mut place) = S3::start().await;
    let assert_reported = async |place: &Place, words: &str| {
        let mut server = Server::create(place.settings());
        server.spawn();
        wait_for_log(&server, WAITING).await;
        wait_for_log(&server, words).await;
        server.stop().await;

        fs::write(server.log_path(), "").unwrap();
        start_empty(&mut server).await;
        server.client().put("key", "").await;
        wait_for_log(&server, "the archive is not usable").await;
        wait_for_log(&server, words).await;
        let error = place.tool("list", &[]).unwrap_err();
        assert!(error.contains(words), "{error}");
    };
    place.url = "s3://other".to_owned();
    assert_reported(&place, "the bucket does not exist").await;
    place.variables[0].1.push('\n');
    assert_reported(&place, "the bucket does not exist").await;
    place.variables[1].1 = "wrong".to_owned();
    assert_reported(&place, "the credentials are wrong").await;
    s3.kill();
    assert_reported(&place, "Connection refused").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn a_restore_outlasts_an_outage_of_the_server() {
    let (mut s3, place) = S3::start().await;
    let settings = place.settings().argument("--stele-archive-retention=16s");
    let mut server = Server::start(settings.log_level("info")).await;
    place
        .wait_for(server.client().put("keys/1", "").await)
        .await;
    server.kill();
    server.wipe().unwrap();
    s3.kill();
    server
        .settings_mut()
        .arguments
        .push("--stele-archive-restore".into());
    server.spawn();
    wait_for_log(&server, "waiting to restore the archive").await;
    s3.restart(place.dir.path()).await;

    // Once an attempt has listed the archive, an outage no longer ends it.
    let attempt = "checking that the archive's writer is gone";
    wait_for_log(&server, attempt).await;
    s3.kill();
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    s3.restart(place.dir.path()).await;
    server.wait_until_ready().await.unwrap();
    assert_eq!(server.client().count("keys", 0).await, 1);
    assert_eq!(
        fs::read_to_string(server.log_path())
            .unwrap()
            .matches(attempt)
            .count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn a_founder_starts_beside_an_empty_bucket() {
    let (_s3, place) = S3::start().await;
    let server = Server::start(place.settings().argument("--stele-archive-restore")).await;
    place.wait_for(server.client().put("key", "").await).await;
}
