//! Compares the members' keys once per `--stele-scrub-period`, and reports a difference.
//!
//! Checksums cannot show that a member has wrong data in sound files. Only its peers can. A finding
//! is logged and sets a metric. The member that it names [confirms](confirming) it, and is repaired.
//!
//! The leader compares when its [`ComparisonRecord`] is due. Before that, every member whose record is
//! due asks its peers for a newer one. So restarts and changes of the leader neither repeat nor delay
//! a comparison, and every member's metrics show the findings.

mod confirming;
mod record;
mod without_id;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tracing::{error, info, warn};

use super::records::unix_time;
use super::{MemberData, in_hex};
use crate::cluster::chores::check_hash::Subject;
use crate::cluster::chores::comparison::{HashComparison, compare};
use crate::cluster::peers::HashPace;
use crate::cluster::peers::requests::{BodyOrRefusal, MemberInfo, PeerRequest, json};
use crate::metrics;
use crate::node::divergence::DivergenceStop;
use crate::state::storage::data_dir::MarkerFile;
use record::{ComparisonRecord, Findings};

/// A comparison that has missed a member or found a difference is repeated after this share of the
/// period, which is an hour by default.
const RETRIES_PER_PERIOD: u32 = 24;

/// Such a repetition also waits this many times as long as the comparison has taken. Otherwise one
/// stopped member would keep the others of a large cluster reading.
const PAUSE_FACTOR: u32 = 30;

/// The bounds of the time between two looks at the record. A member that runs for less than the upper
/// bound, as in most tests, does nothing here.
const MIN_LOOK_INTERVAL: Duration = Duration::from_millis(100);
const MAX_LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// The metric's label for a difference that cannot be blamed on one member.
const UNKNOWN_MEMBER: &str = "unknown";

/// A record, and the time on the clock of the member that has sent it.
type SentRecord = (ComparisonRecord, Duration);

pub(in crate::node) async fn run(
    member: MemberData,
    subject: Subject,
    stop: DivergenceStop,
    period: Duration,
) {
    let look_interval = (period / RETRIES_PER_PERIOD).clamp(MIN_LOOK_INTERVAL, MAX_LOOK_INTERVAL);
    let mut comparer = Comparer {
        member: member.clone(),
        subject: subject.clone(),
        stop: stop.clone(),
        period,
        record: None,
        retry_at: Instant::now(),
        confirm_at: Instant::now(),
        shown: None,
    };
    let looking = async {
        loop {
            tokio::time::sleep(look_interval).await;
            comparer.look().await;
        }
    };
    tokio::join!(looking, without_id::run(&member, &subject, &stop));
}

/// Answers [`PeerRequest::GetComparison`].
pub(super) async fn answer(member: &MemberData, cluster_id: u64) -> BodyOrRefusal {
    if cluster_id != member.identity.cluster_id {
        return Err("this member belongs to another cluster".to_owned());
    }
    let record = read_record(member).await;
    let sent: SentRecord = (record.ok_or("this member has no record")?, unix_time());
    Ok(json(&sent))
}

struct Comparer {
    member: MemberData,
    subject: Subject,
    stop: DivergenceStop,
    period: Duration,
    /// `None` until this member has had peers to compare with.
    record: Option<ComparisonRecord>,
    /// As the leader, this member begins no comparison before this time.
    retry_at: Instant,
    /// Likewise, for confirming a finding about itself.
    confirm_at: Instant,
    /// The labels that the metric of differences has. `None` before it is first set.
    shown: Option<Vec<String>>,
}

impl Comparer {
    async fn look(&mut self) {
        // Beside etcd, `compare_with_etcd` does this job.
        if self.member.peers().is_empty() || self.subject.is_beside_etcd() {
            return self.show(&ComparisonRecord::first(unix_time()));
        }

        let mut record = match &self.record {
            Some(record) => record.clone(),
            None => self.first_record().await,
        };
        if record.is_due(unix_time(), self.period) {
            self.ask_peers(&mut record).await;
        }
        self.keep(&mut record).await;

        let may_compare =
            self.member.consensus.status().is_leader && Instant::now() >= self.retry_at;
        if may_compare && record.is_due(unix_time(), self.period) {
            let began_at = unix_time();
            let (comparison, retry_at) = self.compare().await;
            self.retry_at = retry_at;
            if let Some(comparison) = comparison {
                let findings = self.judge(&comparison, began_at);
                // Another leader may have ended a comparison meanwhile.
                self.ask_peers(&mut record).await;
                record.add(findings);
                self.keep(&mut record).await;
            }
        }

        let is_named = record.differing.contains(&self.member.identity.member_id);
        if is_named && Instant::now() >= self.confirm_at {
            let (comparison, retry_at) = self.compare().await;
            self.confirm_at = retry_at;
            if let Some(comparison) = comparison {
                confirming::act(&self.member, &comparison, &self.stop).await;
            }
        }
    }

    /// The saved record, or a newer one of a peer.
    async fn first_record(&mut self) -> ComparisonRecord {
        self.record = read_record(&self.member).await;
        let saved = self.record.clone();
        let mut record = saved.unwrap_or_else(|| ComparisonRecord::first(unix_time()));
        self.ask_peers(&mut record).await;
        record
    }

    async fn ask_peers(&self, record: &mut ComparisonRecord) {
        let peers = self.member.peers();
        let replies = join_all(peers.iter().map(|peer| self.ask(peer))).await;
        let leader = self.member.consensus.status().leader;
        for (peer, reply) in peers.iter().zip(replies) {
            if let Some((sent, sent_at)) = reply {
                record.adopt(sent, peer.id == leader, sent_at, unix_time());
            }
        }
    }

    /// `None` if the peer is down, has no record, or runs etcd. That can only cause a
    /// comparison more.
    async fn ask(&self, peer: &MemberInfo) -> Option<SentRecord> {
        let cluster_id = self.member.identity.cluster_id;
        let request = PeerRequest::GetComparison { cluster_id };
        for url in &peer.urls {
            if let Ok(sent) = self.member.inquiry.ask_json(url, &request).await {
                return Some(sent);
            }
        }
        None
    }

    /// Also returns the earliest time for a repetition.
    async fn compare(&self) -> (Option<HashComparison>, Instant) {
        let began = Instant::now();
        let outcome = compare(&self.member.consensus, &self.subject, HashPace::Background).await;
        if let Err(error) = &outcome {
            warn!(%error, "failed to compare the members' hashes, will retry");
        }

        let took = began.elapsed();
        let interval = (PAUSE_FACTOR * took).clamp(self.period / RETRIES_PER_PERIOD, self.period);
        // Even with a very short period, leave a pause in which compactions can free space.
        let retry_at = began + interval.max(took + took.min(self.period));
        (outcome.ok(), retry_at)
    }

    /// Logs and returns what the comparison shows.
    fn judge(&self, comparison: &HashComparison, began_at: Duration) -> Findings {
        const ADVICE: &str = "see \"A member's data differs\" in docs/operate/runbooks.md";
        let revision = comparison.revision;
        let unlike_own = comparison.differing_from_own();
        let named = comparison.differing_from_majority();

        let is_undecided = named.is_none() && !unlike_own.is_empty();
        if is_undecided {
            error!(
                members = in_hex(&unlike_own),
                revision,
                advice = ADVICE,
                "data inconsistency: the hashes of these members differ from this member's, and no \
                 majority shows which is right"
            );
        }

        let differing = named.unwrap_or_default();
        let members = self.member.members();
        for member in members.iter().filter(|each| differing.contains(&each.id)) {
            error!(
                member = format!("{:x}", member.id),
                name = member.name,
                revision,
                advice = ADVICE,
                "data inconsistency: the member's hash differs from the other members' hashes"
            );
        }

        let is_complete = comparison.missing.is_empty();
        if is_complete {
            metrics::STELE_HASH_COMPARISONS_TOTAL.inc();
        } else {
            let members = in_hex(&comparison.missing);
            warn!(
                members,
                "the comparison of hashes has missed these members, will retry"
            );
        }
        if is_complete && unlike_own.is_empty() {
            info!(revision, "all members have the same hash");
        }

        Findings {
            began_at,
            members: comparison.members(),
            is_complete,
            differing,
            is_undecided,
        }
    }

    /// Makes `record` this member's, in the metrics and on disk.
    async fn keep(&mut self, record: &mut ComparisonRecord) {
        let removed = self.member.published.removed();
        if record.follow_removals(&removed, unix_time(), self.period) {
            self.retry_at = Instant::now();
        }
        record.follow_clock(unix_time());

        self.show(record);
        if self.record.as_ref() == Some(record) {
            return;
        }

        let known = self.record.replace(record.clone()).unwrap_or_default();
        if record.namings > known.namings {
            self.member.consensus.report_wrong_peer();
        }

        let text = serde_json::to_string(record).expect("a record is plain data");
        let writing = self
            .member
            .blocking(move |member| member.markers.write(MarkerFile::Compared, &text));
        if let Err(error) = writing.await {
            warn!(%error, "cannot record the comparison of hashes; a restart may repeat it");
        }
    }

    fn show(&mut self, record: &ComparisonRecord) {
        let overdue = record.overdue(unix_time(), self.period);
        metrics::STELE_HASH_COMPARISON_OVERDUE_SECONDS.set(overdue.as_secs_f64());

        let mut labels = Vec::from_iter(record.differing.iter().map(|id| format!("{id:x}")));
        if record.is_undecided {
            labels.push(UNKNOWN_MEMBER.to_owned());
        }
        // A scrape between the reset and the new series would end the alert.
        if self.shown.as_ref() == Some(&labels) {
            return;
        }
        metrics::STELE_MEMBER_DATA_DIFFERS.reset();
        for label in &labels {
            let series = metrics::STELE_MEMBER_DATA_DIFFERS.with_label_values(&[label]);
            series.set(1);
        }
        self.shown = Some(labels);
    }
}

async fn read_record(member: &MemberData) -> Option<ComparisonRecord> {
    let reading = member.blocking(|member| member.markers.read(MarkerFile::Compared));
    serde_json::from_str(&reading.await?).ok()
}
