//! Starts members, and reads what they report: metrics, probes, ids and log lines.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use stele::proto::client::etcdserverpb::{MemberListRequest, StatusRequest};
use tokio::time::timeout;

use super::keys;
use crate::support::client::ATTEMPT;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web::{self, fetch};

/// It comes after the harness's own `--initial-cluster-state`, so it wins.
pub const AUTO: &str = "--initial-cluster-state=auto";

pub const EMPTY: &str = "the data directory is empty: waiting";
pub const REPAIRED_STORE: &str = "repaired the store";
pub const REPAIRED_LOG: &str = "repaired the raft log";
pub const DAMAGED: &str = "stele_member_damaged";
pub const DIR_REPLACED: &str = "stele_data_dir_replaced";
pub const PASSES: &str = "stele_scrub_passes_total";

/// How long a test gives a member to do something forbidden. On a slow machine the test may miss a
/// fault, but it cannot fail without one.
pub const OPPORTUNITY: Duration = Duration::from_secs(3);

pub fn defaults() -> Settings {
    Settings::new(Program::Stele).log_level("info")
}

/// Starts members that all have the keys of [`keys::write_both`].
pub async fn start_filled(members: usize, settings: Settings) -> Cluster {
    let cluster = Cluster::start(&vec![Program::Stele; members], settings).await;
    keys::write_both(&cluster.root(0).await).await;
    check_keys(&cluster).await;
    cluster
}

/// Like [`start_filled`], but the keys are in the store's files and in no cache.
pub async fn start_cold(members: usize, settings: Settings) -> Cluster {
    let mut cluster = start_filled(members, settings).await;
    for server in &mut cluster.servers {
        server.stop().await;
    }
    cluster.restart_all().await;
    cluster
}

pub async fn check_keys(cluster: &Cluster) {
    for number in cluster.voters() {
        keys::check_both(&cluster.root(number).await).await;
    }
}

/// The status code and the body.
pub async fn http_get(server: &Server, path: &str) -> Result<(u16, String)> {
    Ok(timeout(ATTEMPT, fetch(&server.address(), "GET", path)).await??)
}

pub async fn metric(server: &Server, name: &str) -> Result<u64> {
    Ok(timeout(ATTEMPT, web::metric(&server.address(), name)).await?? as u64)
}

pub async fn wait_for_metric(server: &Server, name: &'static str, wanted: u64) {
    let wait = Wait::until("the metric has the value").every_ms(100);
    loop {
        match metric(server, name).await {
            Ok(value) if value == wanted => return,
            seen => wait.again((name, wanted, seen)).await,
        }
    }
}

pub async fn check_ready(server: &Server) -> Result<()> {
    let (code, body) = http_get(server, "/readyz").await?;
    ensure!(code == 200, "/readyz: {body}");
    Ok(())
}

/// Fails unless the member is ready and reports no damage.
pub async fn check_sound(server: &Server) -> Result<()> {
    check_ready(server).await?;
    let errors = server
        .client()
        .timeout(ATTEMPT)
        .call(StatusRequest {})
        .await?
        .errors;
    ensure!(errors.is_empty(), "Status: {errors:?}");
    ensure!(metric(server, DAMAGED).await? == 0, "{DAMAGED} is set");
    Ok(())
}

/// The voters' ids, by number. Fails unless each voter lists exactly these as voters.
pub async fn voter_ids(cluster: &Cluster) -> Result<Vec<u64>> {
    let (mut ids, mut lists) = (Vec::new(), Vec::new());
    for number in cluster.voters() {
        let request = MemberListRequest { linearizable: true };
        let list = timeout(ATTEMPT, cluster.ask(number, request)).await??;
        ids.push(list.header.context("there is no header")?.member_id);
        lists.push(list.members);
    }
    for mut list in lists {
        list.retain(|member| !member.is_learner);
        list.sort_by(|one, other| one.name.cmp(&other.name));
        ensure!(
            list.iter().map(|member| &member.id).eq(&ids),
            "{ids:?} run, but the voters are {list:?}"
        );
    }
    Ok(ids)
}

/// Waits until [`voter_ids`] succeeds. No voter may exit.
pub async fn wait_for_voters(cluster: &mut Cluster) -> Vec<u64> {
    let wait = Wait::until("all members vote").every_ms(100);
    loop {
        cluster.assert_running();
        match voter_ids(cluster).await {
            Ok(ids) => return ids,
            Err(reason) => wait.again(reason).await,
        }
    }
}

/// The part of a member's log that is written after this value was created.
pub struct NewLog {
    offset: usize,
}

impl NewLog {
    pub fn of(server: &Server) -> NewLog {
        let offset = fs::metadata(server.log_path()).unwrap().len() as usize;
        NewLog { offset }
    }

    pub fn text(&self, server: &Server) -> String {
        String::from_utf8_lossy(&fs::read(server.log_path()).unwrap()[self.offset..]).into_owned()
    }

    pub async fn wait_for(&self, server: &mut Server, words: &str) {
        let wait = Wait::until("the log has the words");
        while !self.text(server).contains(words) {
            assert!(
                server.is_running(),
                "the member exited before it logged {words:?}"
            );
            wait.again(words).await;
        }
    }

    /// Waits for the member to fail with a message that has all these parts.
    pub async fn wait_for_refusal(&self, server: &mut Server, parts: &[&str]) {
        let status = server
            .wait_for_exit()
            .await
            .expect("the member keeps running");
        let text = self.text(server);
        assert_eq!(status.code(), Some(1), "{text}");
        let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(text.lines().any(has_all), "no line has {parts:?}:\n{text}");
    }
}

/// Starts a member again, without waiting for it.
pub fn spawn(server: &mut Server) -> NewLog {
    let log = NewLog::of(server);
    server.spawn();
    log
}
