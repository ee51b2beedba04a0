//! The supervised cluster of one case: starts it, and waits until it has recovered.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tokio::time::sleep;

use super::case::Case;
use super::disks::Disks;
use super::mount::LAUNCHER;
use super::originals::Originals;
use super::supervisor::Supervisor;
use super::writers::{self, Acknowledged};
use crate::repair::keys;
use crate::repair::member::{self, AUTO, DIR_REPLACED};
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::printed;
use crate::support::process::{Program, Server};
use crate::support::wait::{PAUSE, Wait};

/// The lists are by member. The cluster comes first, so that it is dropped before its disks.
pub struct Scene {
    pub cluster: Cluster,
    pub disks: Vec<Disks>,
    pub supervisors: Vec<Supervisor>,
    /// Empty for etcd, which has other files.
    pub originals: Vec<Originals>,
    archive: TempDir,
    name: String,
}

impl Scene {
    /// The first keys are in the stores' files, and the archive can be restored.
    pub async fn start(name: &str, case: Case, program: Program) -> Scene {
        let archive = tempfile::tempdir().unwrap();
        let mut settings = member::defaults().launcher(LAUNCHER);
        if program == Program::Stele {
            // The scrub makes a running member read its files.
            settings = settings.argument("--stele-scrub-period=3s");
        }
        if case.is_auto {
            settings = settings.argument(AUTO);
        }
        if case.has_archive {
            settings = settings
                .argument(&format!("--stele-archive={}", archive.path().display()))
                .argument("--stele-archive-restore");
        }
        let mut disks = Vec::new();
        let install = |number, server: &mut Server| {
            // After a collision of ports, the members are created again.
            disks.truncate(number);
            disks.push(Disks::install(case, server));
        };
        let cluster = Cluster::start_with(&vec![program; case.members], settings, install).await;
        let mut scene = Scene {
            cluster,
            disks,
            supervisors: vec![Supervisor::default(); case.members],
            originals: Vec::new(),
            archive,
            name: name.to_owned(),
        };

        member::wait_for_voters(&mut scene.cluster).await;
        keys::write_both(&scene.cluster.root(0).await).await;
        member::check_keys(&scene.cluster).await;
        if case.has_archive {
            scene.wait_for_archive().await;
        }
        for server in &mut scene.cluster.servers {
            server.stop().await;
        }
        if program == Program::Stele {
            scene.originals = scene.disks.iter().map(Originals::record).collect();
        }
        scene.cluster.restart_all().await;
        scene
    }

    /// Every wait must call this.
    pub fn supervise(&mut self) {
        for (supervisor, server) in self.supervisors.iter_mut().zip(&mut self.cluster.servers) {
            supervisor.poll(server);
        }
    }

    pub async fn supervise_for(&mut self, time: Duration) {
        let begun = Instant::now();
        while begun.elapsed() < time {
            self.supervise();
            sleep(PAUSE).await;
        }
    }

    /// Waits until each member is a ready voter of the original cluster. Returns their ids.
    pub async fn wait_for_recovery(&mut self, what: &'static str) -> Vec<u64> {
        let wait = Wait::until(what).every_ms(250);
        loop {
            self.supervise();
            match self.check_recovered().await {
                Ok(ids) => return ids,
                Err(reason) => wait.again(reason.to_string()).await,
            }
        }
    }

    /// Restarts each member that runs below a late volume, one at a time, as the manual says.
    pub async fn restart_members_below_volumes(&mut self) {
        for number in 0..self.cluster.servers.len() {
            let server = &mut self.cluster.servers[number];
            if member::metric(server, DIR_REPLACED).await.unwrap() == 0 {
                continue;
            }

            server.stop().await;
            self.wait_for_recovery("all serve on their volumes").await;
            assert!(self.disks[number].has_set_aside(), "member {number}");
        }
    }

    /// Waits until the original cluster has recovered, or a member serves an interim cluster.
    pub async fn has_interim_cluster(&mut self) -> bool {
        let wait = Wait::until("one of the clusters serves").every_ms(250);
        loop {
            self.supervise();
            for url in self.cluster.urls() {
                if let Ok(Acknowledged::ByInterim) = writers::put(&url, &"probe".into()).await {
                    return true;
                }
            }
            match self.check_recovered().await {
                Ok(_) => return false,
                Err(reason) => wait.again(reason.to_string()).await,
            }
        }
    }

    async fn check_recovered(&self) -> Result<Vec<u64>> {
        for server in &self.cluster.servers {
            let acknowledged = writers::put(&server.url(), &"probe".into()).await?;
            ensure!(
                acknowledged != Acknowledged::ByInterim,
                "an interim cluster serves"
            );
            match server.program() {
                Program::Etcd => member::check_ready(server).await?,
                _ => member::check_sound(server).await?,
            }
        }
        member::voter_ids(&self.cluster).await
    }

    async fn wait_for_archive(&self) {
        let folder = tempfile::tempdir().unwrap();
        let mut restore = Command::new(Program::Stele.path());
        restore
            .args(["archive", "restore"])
            .arg(self.archive.path());
        restore.arg(folder.path().join("snapshot"));
        let wait = Wait::until("the archive can be restored").every_ms(500);
        loop {
            let output = restore.output().unwrap();
            if output.status.success() {
                return;
            }
            wait.again(printed(&output)).await;
        }
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        // Several cases run at once, and a panic's message does not say which one it is from.
        if std::thread::panicking() {
            println!("case {} has failed", self.name);
        }
    }
}
