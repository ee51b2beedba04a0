//! One round: injects the fault of a case, ends it, and checks what the members have made of it.
//!
//! At the end all members restart, which shows that the volumes alone have every write. No check
//! depends on speed: if a busy machine stretches a fault, the members may repair it.

use std::fmt;
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::DefragmentRequest;

use super::case::{BOTH, Case, Fault, Length, Onset, Part};
use super::disks::Listing;
use super::io_errors::Calls;
use super::mount::MountPoint;
use super::scene::Scene;
use super::writers::{Ledger, Writers};
use crate::repair::member::{
    self, DIR_REPLACED, NewLog, OPPORTUNITY, REPAIRED_LOG, REPAIRED_STORE,
};
use crate::support::child::Command;
use crate::support::client::ATTEMPT;
use crate::support::cluster::agreement::printed;
use crate::support::process::Program;
use crate::support::requests::{get_request, put_request};
use crate::support::wait::Wait;

/// Ten election timeouts. A shorter fault must cause no repair.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

const LOSSY_ADVICE: [&str; 2] = ["--force-new-cluster", "snapshot restore"];

/// An interim cluster acknowledges this key before the volumes appear.
const INTERIM_KEY: &str = "interim";

pub struct Outcome {
    exits: usize,
    new_ids: usize,
    recovery: Duration,
    ledger: Ledger,
}

struct Round {
    case: Case,
    scene: Scene,
    victims: Vec<usize>,
    /// By member, from before the fault.
    ids: Vec<u64>,
    logs: Vec<NewLog>,
    /// The victims whose fault has lasted long enough for a repair.
    may_repair: Vec<usize>,
    /// By victim, from just before its fault ended.
    listings: Vec<Listing>,
}

pub async fn play(name: &str, case: Case, program: Program) -> Outcome {
    let mut round = Round::new(case, Scene::start(name, case, program).await).await;
    let writers = Writers::start(&round.scene.cluster).await;
    round.inject().await;

    let ended = Instant::now();
    if program == Program::Stele && case.length == Length::UntilServing {
        round.assert_volumes_noticed().await;
    }
    let scene = &mut round.scene;
    if case.always_needs_restart()
        || case.looks_like_first_start() && scene.has_interim_cluster().await
    {
        scene.cluster.kill_all();
    }
    scene.wait_for_recovery("all serve after the fault").await;
    let recovery = ended.elapsed();
    // A member may act on the fault only now.
    scene.supervise_for(OPPORTUNITY).await;
    scene.wait_for_recovery("all still serve").await;

    // In the other cases, a member first opens its late volume at the restart of all members.
    if case.is_auto && case.parts == BOTH {
        scene.restart_members_below_volumes().await;
    }
    scene.cluster.kill_all();
    let ids = scene.wait_for_recovery("all serve after a restart").await;
    let ledger = writers.stop().await;
    round.assert_writes_kept(&ledger).await;
    round.scene.cluster.kill_all();
    round.assert_members_kept(&ids);
    if program == Program::Stele {
        round.assert_no_false_alarm();
    }
    let supervisors = round.scene.supervisors.iter();
    Outcome {
        exits: supervisors.map(|supervisor| supervisor.exits).sum(),
        new_ids: ids.iter().filter(|id| !round.ids.contains(id)).count(),
        recovery,
        ledger,
    }
}

impl Round {
    async fn new(case: Case, mut scene: Scene) -> Round {
        let first = scene.cluster.leader().await + case.after_leader;
        let victims = (first..first + case.victims).map(|number| number % case.members);
        Round {
            victims: victims.collect(),
            ids: member::wait_for_voters(&mut scene.cluster).await,
            logs: scene.cluster.servers.iter().map(NewLog::of).collect(),
            may_repair: Vec::new(),
            listings: Vec::new(),
            case,
            scene,
        }
    }

    /// Returns when the fault has ended on all victims.
    async fn inject(&mut self) {
        for &victim in &self.victims {
            let server = &mut self.scene.cluster.servers[victim];
            match self.case.onset {
                Onset::AfterStop => server.stop().await,
                Onset::AfterKill => server.kill(),
                Onset::Running => {}
            }
        }
        let begun = Instant::now();
        for &victim in &self.victims {
            self.scene.disks[victim].begin_fault();
        }
        self.wait_until_fired().await;
        self.wait_for_effect().await;
        if self.case.looks_like_first_start() && self.case.length == Length::UntilServing {
            let put = put_request(&INTERIM_KEY.into(), &"".into(), 0);
            self.scene.cluster.root(0).await.must(put).await;
        }

        let fired = Instant::now();
        let is_repairable = match self.case.fault {
            Fault::LateVolume(point) => point == MountPoint::Writable,
            Fault::IoError { .. } => self.case.length != Length::Once,
        };
        for (index, &victim) in self.victims.iter().enumerate() {
            if let Length::Seconds(seconds) = self.case.length {
                let left = Duration::from_secs(seconds[index]).saturating_sub(fired.elapsed());
                self.scene.supervise_for(left).await;
            }
            let disks = &self.scene.disks[victim];
            self.listings.push(disks.list_faulty_volumes());
            disks.end_fault();
            if is_repairable && begun.elapsed() >= GRACE_PERIOD {
                self.may_repair.push(victim);
            }
        }
    }

    async fn wait_until_fired(&mut self) {
        let fails_writes =
            matches!(self.case.fault, Fault::IoError { calls, .. } if calls == Calls::Writes);
        let needs_flush = fails_writes && self.case.parts.contains(&Part::Store);
        let wait = Wait::until("each victim has met the fault").every_ms(100);
        let mut pending = self.victims.clone();
        while !pending.is_empty() {
            self.scene.supervise();
            wait.again(&pending).await;
            pending.retain(|&victim| {
                let has_exited = self.scene.supervisors[victim].exits > 0;
                !self.scene.disks[victim].has_fired(has_exited, &self.log(victim))
            });
            // Two failed members take the quorum away, so the third may never write again.
            if fails_writes && self.victims.len() - pending.len() >= 2 {
                return;
            }
            if needs_flush {
                for &victim in &pending {
                    // This makes the store write files, so it is expected to fail.
                    let client = self.scene.cluster.servers[victim].client();
                    let _ = client.timeout(ATTEMPT).call(DefragmentRequest {}).await;
                }
            }
        }
    }

    /// Waits for the event that ends the fault, if the case names one.
    async fn wait_for_effect(&mut self) {
        let wait = Wait::until("the fault has its effect").every_ms(250);
        loop {
            self.scene.supervise();
            let has_set_aside = |victim: &usize| self.scene.disks[*victim].has_set_aside();
            let is_reached = match self.case.length {
                Length::Once | Length::Seconds(_) => true,
                Length::UntilServing => member::voter_ids(&self.scene.cluster).await.is_ok(),
                Length::UntilSetAside => self.victims.iter().all(has_set_aside),
            };
            if is_reached {
                return;
            }
            wait.again(self.case.length).await;
        }
    }

    /// The volumes have appeared under running members. Each must say so, keep serving the same
    /// data, and leave the volume alone.
    async fn assert_volumes_noticed(&mut self) {
        let cluster = &mut self.scene.cluster;
        for &victim in &self.victims {
            let server = &mut cluster.servers[victim];
            let log = &self.logs[victim];
            log.wait_for(server, "the data directory was replaced")
                .await;
        }

        tokio::time::sleep(2 * OPPORTUNITY).await;
        member::wait_for_voters(cluster).await;
        for (&victim, before) in self.victims.iter().zip(&self.listings) {
            member::wait_for_metric(&cluster.servers[victim], DIR_REPLACED, 1).await;
            let after = self.scene.disks[victim].list_faulty_volumes();
            assert_eq!(after, *before, "member {victim} has changed the volume");
            if self.case.looks_like_first_start() {
                let found = cluster
                    .root(victim)
                    .await
                    .must(get_request(INTERIM_KEY))
                    .await;
                assert_eq!(found.count, 1, "member {victim} has rolled back");
            }
        }

        // The table appears only on a terminal.
        let mut status = Command::new("script");
        status.args(["-qec", r#""$STELE" status"#, "/dev/null"]);
        status.env("STELE", Program::Stele.path());
        status.env("ETCDCTL_ENDPOINTS", cluster.urls().join(","));
        let wait = Wait::until("`stele status` shows the volume").every_ms(250);
        while let table = printed(&status.output().unwrap())
            && !table.contains("late volume")
        {
            wait.again(table).await;
        }
    }

    async fn assert_writes_kept(&mut self, ledger: &Ledger) {
        if !self.case.looks_like_first_start() {
            assert_eq!(ledger.interim_writes, 0, "a second cluster has served");
        }
        let cluster = &mut self.scene.cluster;
        member::check_keys(cluster).await;
        for number in cluster.voters() {
            ledger.assert_kept(&cluster.root(number).await).await;
        }
        let members = cluster.members(&cluster.root(0).await).await;
        assert_eq!(members.len(), self.case.members, "{members:?}");
        cluster.assert_agreement().await;
    }

    /// No member has lost its files, and none was repaired or replaced without need.
    fn assert_members_kept(&self, ids: &[u64]) {
        for (number, originals) in self.scene.originals.iter().enumerate() {
            let disks = &self.scene.disks[number];
            originals.assert_store_kept(disks);
            // Like a raft snapshot, a repair trims the entries that a durable store has.
            if !self.has_repaired(number) {
                originals.assert_log_kept(disks);
            }
        }
        for (number, disks) in self.scene.disks.iter().enumerate() {
            let may_repair = self.may_repair.contains(&number);
            if !may_repair || !self.case.is_auto {
                assert_eq!(
                    ids[number], self.ids[number],
                    "member {number} was replaced"
                );
            }
            if !may_repair {
                assert!(!disks.has_set_aside(), "member {number} set files aside");
                assert!(!self.has_repaired(number), "member {number} was repaired");
            }
            if !self.victims.contains(&number) {
                let exits = self.scene.supervisors[number].exits;
                assert_eq!(exits, 0, "the sound member {number} exited");
            }
        }
    }

    fn assert_no_false_alarm(&self) {
        for number in 0..self.case.members {
            for advice in LOSSY_ADVICE {
                self.assert_not_logged(number, advice);
            }
            if self.case.length == Length::Once && self.case.onset == Onset::Running {
                self.assert_not_logged(number, "this member is damaged");
            }
        }
    }

    fn assert_not_logged(&self, number: usize, words: &str) {
        if let Some(line) = self.log(number).lines().find(|line| line.contains(words)) {
            panic!("member {number} has logged {words:?}: {line}");
        }
    }

    /// Whether the member has made a repair under its old id.
    fn has_repaired(&self, number: usize) -> bool {
        let log = self.log(number);
        log.contains(REPAIRED_STORE) || log.contains(REPAIRED_LOG)
    }

    fn log(&self, number: usize) -> String {
        self.logs[number].text(&self.scene.cluster.servers[number])
    }
}

impl Outcome {
    pub const HEADINGS: &str = "ready after|exits|new ids|kept writes|lost interim writes";
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.recovery.as_secs_f64();
        write!(f, "{seconds:.1} s|{}|{}|", self.exits, self.new_ids)?;
        let ledger = &self.ledger;
        write!(f, "{}|{}", ledger.writes.len(), ledger.interim_writes)
    }
}
