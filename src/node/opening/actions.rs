//! The last step of a pass: carries out its decision.
//!
//! Long work, a restore or a fetch, only fills a folder of its own. The next pass puts that in place.

use std::time::Instant;

use tokio::time::sleep;
use tracing::{error, info, warn};

use super::asking::PeerContact;
use super::creation::{Destination, NewMember};
use super::decision::{ClusterState, Decision, DiskState, Evidence};
use super::inspection::{Inspection, MemberFiles};
use super::loading::Opened;
use super::restoring::{self, NotRestored, RestoredStore};
use super::{FromArchive, NotStarted, Pass, Startup, advice, bootstrap, first_run};
use crate::config::{Bootstrap, ConfigError};
use crate::metrics;
use crate::node::repair::fetching::Fetcher;
use crate::node::repair::records::{self, Repaired};
use crate::node::repair::{grace_period, late_volume, usual_start_time};
use crate::node::{StartError, auto};
use crate::state::machine::members::Start;
use crate::state::storage::data_dir::pinned;
use crate::state::storage::remove_dir;

/// The open data, or `None` if another pass is needed.
type PassResult = Result<Option<Opened>, NotStarted>;

impl Startup {
    pub(super) async fn act(&mut self, decision: Decision, pass: Pass) -> PassResult {
        if decision != Decision::Exit {
            self.report_damage(&pass);
        }
        match decision {
            Decision::Start => match pass.inspection.files {
                MemberFiles::Sound(opened) => Ok(Some(opened)),
                _ => unreachable!("only sound data is started"),
            },
            Decision::Bootstrap | Decision::CreateCluster => self.first_start(decision, pass).await,
            Decision::Join => self.join(pass).await,
            Decision::FetchStore => self.fetch_store(pass).await,
            Decision::Exit => Err(self.refusal(&pass)),
            Decision::Wait => self.wait(pass).await,
        }
    }

    /// Creates the member in an empty directory. A founder with an archive takes two passes: the
    /// first reads the archive and may build a store from it, and the second creates the member.
    async fn first_start(&mut self, decision: Decision, pass: Pass) -> PassResult {
        assert_eq!(pass.finding.disk, DiskState::Empty);
        if decision == Decision::CreateCluster {
            assert_eq!(
                pass.evidence,
                Evidence::Lasting,
                "a late volume may still have a cluster's data"
            );
        }

        let member = match self.planned.clone() {
            Some(member) => member,
            None if decision == Decision::CreateCluster => auto::founder(&self.contact().own),
            None => bootstrap::plan(&self.config).await?,
        };
        self.planned = Some(member.clone());

        let needs_archive = member.start == Start::NewCluster && self.config.archive.is_some();
        let restored = match pass.from_archive {
            Some(FromArchive::Store(store)) => Some(store),
            None if needs_archive && self.config.restores_archive => {
                return self.restore(&member, pass.inspection).await;
            }
            None if needs_archive => return self.check_first_run(&member, pass.inspection).await,
            Some(FromArchive::Empty) | None => None,
        };
        let Some(destination) = self.destination(pass.inspection).await? else {
            return Ok(None);
        };
        if decision == Decision::CreateCluster {
            info!("founding a cluster, because all listed members are empty");
        }
        self.create(destination, member, restored).await
    }

    /// Tries to restore the archive, and leaves the result in `from_archive` for the next pass.
    async fn restore(&mut self, member: &NewMember, inspection: Inspection) -> PassResult {
        self.waiting.cancel();
        let mut dir = self.config.data_dir.clone();
        if self.mode.owns_process() {
            // A pinned path leads to this folder even if a volume is mounted over it. Pinning fails
            // without /proc, which `DataDir::pin` reports.
            dir = pinned::pin(&dir).unwrap_or(dir);
        }
        if late_volume::replaced_path(&inspection.location)
            .await
            .is_some()
        {
            return Ok(None);
        }

        let restoring = restoring::attempt(&self.config, &dir, member.identity, &member.members);
        let outcome = late_volume::unless_replaced(&inspection.location, restoring).await;
        self.from_archive = match outcome {
            Some(Ok(Some(store))) => Some(FromArchive::Store(store)),
            Some(Ok(None)) => Some(FromArchive::Empty),
            Some(Err(NotRestored)) | None => None,
        };
        Ok(None)
    }

    /// Lets the next pass create an empty store, unless that would hide the archive's data.
    async fn check_first_run(&mut self, member: &NewMember, inspection: Inspection) -> PassResult {
        self.waiting.cancel();
        let began = Instant::now();
        let reading = first_run::doubt(&self.config);
        let Some(doubt) = late_volume::unless_replaced(&inspection.location, reading).await else {
            return Ok(None);
        };

        let new = Bootstrap {
            identity: member.identity,
            members: member.members.clone(),
        };
        // Ask the peers last, because they may have begun the line a moment ago.
        if let Some(reason) = doubt?
            && !bootstrap::is_late_founder(&self.config, &new).await?
        {
            if !self.mode.owns_process() {
                return Err(ConfigError::Invalid(reason).into());
            }
            if self.wait_log.is_due_for(&reason) {
                warn!(reason, "waiting to create an empty cluster");
            }
            restoring::pause_after_attempt(began).await;
            return Ok(None);
        }
        self.from_archive = Some(FromArchive::Empty);
        Ok(None)
    }

    /// Asks the cluster to add this member under a new id, and then creates its data.
    async fn join(&mut self, pass: Pass) -> PassResult {
        assert!(pass.evidence >= Evidence::Twice, "a join cannot be undone");
        let Some(destination) = self.destination(pass.inspection).await? else {
            return Ok(None);
        };

        let is_replacement = pass.finding.cluster != ClusterState::ListsNeither;
        self.has_asked_to_replace = is_replacement;
        let contact = self.contact();
        let joining = auto::join(
            &self.config,
            &contact.own,
            &contact.inquiry,
            &contact.reply,
            &pass.view.serving,
        );
        match joining.await {
            Ok(member) => {
                if is_replacement && pass.finding.disk == DiskState::Empty {
                    warn!("replaced this member, whose directory was empty");
                    records::increment_counter(Repaired::Member);
                }
                // Old data stays in place until now, because it may have been the last copy.
                self.create(destination, member, None).await
            }
            Err(refusals) => {
                let refusals = refusals.join("; ");
                if self.refusal_log.is_due_for(&refusals) {
                    info!(refusals, "the cluster has not added this member yet");
                }
                self.report_waiting(pass.finding.disk, &refusals);
                sleep(pass.pause).await;
                Ok(None)
            }
        }
    }

    /// Tries to fetch a peer's store, which the next pass installs.
    async fn fetch_store(&mut self, pass: Pass) -> PassResult {
        assert!(
            pass.evidence >= Evidence::Twice,
            "one failed read must not replace a store"
        );
        let MemberFiles::Unusable(data) = &pass.inspection.files else {
            unreachable!("only a bad store is replaced");
        };
        let identity = data
            .identity
            .expect("no peer can help a member without an id");
        let peers = self.contact().peers();
        remove_dir(&data.dir.incoming_dir()).map_err(StartError::Transfer)?;

        let location = &pass.inspection.location;
        let fetcher = Fetcher::new(&self.config, &data.dir, location, identity);
        let retries = &mut self.fetch_retries;
        match fetcher.find_source(&peers, data.history_id, retries).await {
            Some(source) => {
                let fetching = fetcher.fetch(&source, retries);
                // The next pass sees on the disk whether the fetch has succeeded.
                late_volume::unless_replaced(location, fetching).await;
            }
            None => sleep(pass.pause).await,
        }
        Ok(None)
    }

    fn refusal(&self, pass: &Pass) -> NotStarted {
        match &pass.inspection.files {
            MemberFiles::Unusable(data) if data.state == DiskState::Removed => NotStarted::Removed,
            MemberFiles::Unusable(data) => advice::refusal(
                &self.config,
                pass.finding,
                &data.problem,
                &pass.view.reasons,
            )
            .into(),
            _ => unreachable!("only unusable data is refused"),
        }
    }

    /// Holds the directory's lock during the pause, so that a second server is still refused.
    async fn wait(&mut self, pass: Pass) -> PassResult {
        if pass.evidence >= Evidence::Twice {
            self.report_waiting(
                pass.finding.disk,
                &advice::reasons_to_wait(pass.finding, &pass.view.reasons),
            );
        }
        sleep(pass.pause).await;
        Ok(None)
    }

    fn contact(&self) -> &PeerContact {
        self.contact
            .as_ref()
            .expect("this decision needs the peers' replies")
    }

    async fn destination(&self, inspection: Inspection) -> Result<Option<Destination>, StartError> {
        self.blocking(|config, mode| Destination::open(config, mode, inspection))
            .await
    }

    async fn create(
        &self,
        destination: Destination,
        member: NewMember,
        restored: Option<RestoredStore>,
    ) -> PassResult {
        let creating =
            self.blocking(move |config, _| destination.create(config, &member, restored));
        Ok(Some(creating.await?))
    }

    fn report_damage(&mut self, pass: &Pass) {
        let finding = match &pass.inspection.files {
            MemberFiles::Unusable(data) if data.state != DiskState::Removed => &data.problem,
            _ => return metrics::STELE_MEMBER_DAMAGED.set(0),
        };
        if pass.evidence == Evidence::Once {
            info!(finding, "cannot use the data; reading it again");
            return;
        }
        metrics::STELE_MEMBER_DAMAGED.set(1);
        if self.damage_log.is_due_for(finding) {
            error!(finding, "this member is damaged");
        }
    }

    fn report_waiting(&mut self, disk: DiskState, reasons: &str) {
        if disk == DiskState::Empty && self.began.elapsed() < usual_start_time(&self.config) {
            if self.wait_log.is_due() {
                let at_most = grace_period(&self.config);
                info!(
                    "the data directory is empty: waiting for the other members, and up to {at_most:?} for late volumes"
                );
            }
        } else if self.wait_log.is_due_for(reasons) {
            warn!(reasons, "waiting to enter the cluster");
        }
    }
}
