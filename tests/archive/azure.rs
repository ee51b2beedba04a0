//! Runs Azurite, Microsoft's emulator of Azure's storage, on loopback, and keeps an archive in it.
//!
//! Every process gets a key and an endpoint, so that none asks a cloud's metadata address.

use std::fs::{self, File};
use std::time::SystemTime;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::place::{Place, state};
use crate::support::child::{Child, Command};
use crate::support::ports::{Port, free_port};
use crate::support::process::Server;
use crate::support::wait::Wait;
use crate::support::web::Web;

const ACCOUNT: &str = "steletests";
const SECRET: &str = "no secret at all";
const API_VERSION: &str = "2023-11-03";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Azurite; `make archive` runs it"]
async fn a_base_of_several_parts_restores_and_a_restart_continues_the_line() {
    let (_azurite, place) = Azurite::start().await;
    let place = place.encrypted();
    let mut server = Server::start(place.settings().argument("--stele-archive=")).await;
    for number in 0..20 {
        let value = vec![number; 1_000_000];
        server.client().put(number.to_string(), value).await;
    }
    server.stop().await;
    server.settings_mut().arguments.pop();
    for key in ["in the first run", "in the second run"] {
        server.restart().await;
        place.wait_for(server.client().put(key, "").await).await;
        assert_eq!(place.restore(&[]), Ok(state(&server.client()).await));
        place.tool("verify", &["--all"]).unwrap();
        server.stop().await;
    }
    let lines = place.lines();
    assert!(lines.len() == 1 && lines[0]["bases"] == 1, "{lines:?}");
    let requests = fs::read_to_string(place.path("azurite.log")).unwrap();
    assert!(requests.matches("blockid=").count() > 1, "{requests}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Azurite; `make archive` runs it"]
async fn old_objects_expire_and_the_rest_verifies() {
    let (_azurite, place) = Azurite::start().await;
    let mut server = Server::start(place.settings().argument("--stele-archive-retention=4s")).await;
    let mut line = place.wait_for(1).await;
    let wait = Wait::until("the first base has expired").every_ms(200);
    while line["restores"][0]["from"]["revision"] == 1 {
        wait.again(&line).await;
        line = place.wait_for(server.client().put("key", "").await).await;
    }
    let expected = state(&server.client()).await;
    // A running writer could delete a base while it is verified.
    server.stop().await;
    assert_eq!(place.restore(&[]), Ok(expected));
    place.restore_revision(1).unwrap_err();
    let verified = place.tool("verify", &["--all", "--ended"]).unwrap();
    assert!(verified.contains("has the same hash"), "{verified}");
}

/// Dropping it kills the server.
struct Azurite {
    port: Port,
    child: Child,
}

impl Azurite {
    /// Starts a server with the container `backup`.
    async fn start() -> (Azurite, Place) {
        let (mut place, port) = (Place::directory(), free_port());
        let key = BASE64_STANDARD.encode(SECRET);
        let endpoint = format!("http://127.0.0.1:{port}/{ACCOUNT}");
        place.url = "az://backup/a cluster".to_owned();
        place.variables = vec![
            // A Kubernetes secret often ends with a newline.
            ("AZURE_STORAGE_ACCOUNT_NAME", format!("{ACCOUNT}\n")),
            ("AZURE_STORAGE_ACCOUNT_KEY", format!("{key}\n")),
            ("AZURE_STORAGE_ENDPOINT", endpoint),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        let log = place.path("azurite.log");
        let output = File::create(&log).unwrap();
        let program = std::env::var("STELE_AZURITE");
        let child = Command::new(program.as_deref().unwrap_or("azurite-blob"))
            .args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()])
            .args(["--disableTelemetry", "--inMemoryPersistence"])
            .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{key}"))
            .current_dir(&place.dir)
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .expect("Azurite starts; `make archive` installs it");
        let azurite = Azurite { port, child };
        let wait = Wait::until("Azurite is ready");
        while let Err(error) = azurite.create_container().await {
            wait.again((error, fs::read_to_string(&log))).await;
        }
        (azurite, place)
    }

    /// stele creates no container, so this request is signed here, by Azure's Shared Key scheme.
    async fn create_container(&self) -> std::io::Result<()> {
        let date = httpdate::fmt_http_date(SystemTime::now());
        let absent_headers = "\n".repeat(11);
        let signed = format!(
            "PUT\n{absent_headers}x-ms-date:{date}\nx-ms-version:{API_VERSION}\n\
             /{ACCOUNT}/{ACCOUNT}/backup\nrestype:container"
        );
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        let signature = BASE64_STANDARD.encode(hmac::sign(&key, signed.as_bytes()));
        let headers = [
            ("authorization", format!("SharedKey {ACCOUNT}:{signature}")),
            ("x-ms-date", date),
            ("x-ms-version", API_VERSION.to_owned()),
        ];
        let headers = headers.map(|(name, value)| (name.to_owned(), value));
        let path = format!("/{ACCOUNT}/backup?restype=container");
        let mut web = Web::connect(&format!("127.0.0.1:{}", self.port)).await?;
        let response = web.send("PUT", &path, &headers, "").await?;
        assert_eq!(response.status(), 201, "{response:?}");
        Ok(())
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Azurite; `make archive` runs it"]
async fn a_founder_starts_beside_an_empty_container() {
    let (_azurite, place) = Azurite::start().await;
    let server = Server::start(place.settings().argument("--stele-archive-restore")).await;
    place.wait_for(server.client().put("key", "").await).await;
}
