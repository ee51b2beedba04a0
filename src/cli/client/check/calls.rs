//! Compares the members through ordinary calls, and stores nothing.
//!
//! | data | of which stores | voters | learners, which serve only reads of keys |
//! |---|---|---|---|
//! | current keys | all | [`KeyPages`] reads them | the same |
//! | history | large ones | HashKV | not compared |
//! | leases, users and other small [`tables`] | large ones | their lists | not compared |
//!
//! The current keys are read as clients read them, because hashes and snapshots come from the history.
//!
//! Clients may write and compact meanwhile. Each step first waits until all members have applied what
//! was committed, so a member that lags is never taken for one that differs.

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::keys::KeyPages;
use super::verdict::{ClusterVerdict, MAX_SHOWN};
use super::{MAX_ROUNDS, PAUSE, START_LIMIT, tables};
use crate::cli::client::ClientOptions;
use crate::cli::client::error::{CallError, CallErrorKind};
use crate::cli::client::member::{FoundMember, member_name};
use crate::cli::progress::ProgressBar;
use crate::formats::snapshot::{DifferingItem, NOT_COMPARED, difference};
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest};

/// The tables have no revisions, so a difference counts only if this many rounds show it. Two would
/// not do: one round could meet a lease's grant, and the next one its end.
const TABLE_ROUNDS: usize = 3;

/// While pages of keys are read, the revision and the login are renewed this often. Reads of a recent
/// revision are cheaper, and a token usually lasts five minutes.
const RENEWAL_SECONDS: u64 = 30;

const COMPACTED: &str = "required revision has been compacted";

/// Adds the current keys to the `verdict` of the snapshots.
pub(super) async fn compare_current_keys(
    client: &ClientOptions,
    members: &mut [FoundMember<'_>],
    verdict: ClusterVerdict,
) -> Result<ClusterVerdict, CallError> {
    let mut comparison = CallComparison::new(client, members, verdict);
    let outcome = comparison.compare_current_keys().await;
    comparison.finish(outcome)
}

/// Compares all that calls can show. `reason` says why no snapshots are compared.
pub(super) async fn compare_all(
    client: &ClientOptions,
    members: &mut [FoundMember<'_>],
    reason: &str,
) -> Result<ClusterVerdict, CallError> {
    let mut comparison = CallComparison::new(client, members, ClusterVerdict::default());
    let in_tables = comparison.compare_tables().await?;
    let outcome = comparison.compare_keys().await;
    comparison.verdict.differences.extend(in_tables);

    let mut verdict = comparison.finish(outcome)?;
    verdict.notes.push(format!(
        "not compared: passwords, the TTLs of leases, and removed members, because {reason}"
    ));
    for learner in members.iter().filter(|member| is_learner(member)) {
        verdict.notes.push(format!(
            "not compared: all but the current keys of learner {}; check again after its promotion",
            member_name(learner.member)
        ));
    }
    Ok(verdict)
}

struct CallComparison<'c, 'm> {
    client: &'c ClientOptions,
    members: &'c mut [FoundMember<'m>],
    progress: ProgressBar,
    verdict: ClusterVerdict,
}

impl<'c, 'm> CallComparison<'c, 'm> {
    fn new(
        client: &'c ClientOptions,
        members: &'c mut [FoundMember<'m>],
        verdict: ClusterVerdict,
    ) -> CallComparison<'c, 'm> {
        CallComparison {
            client,
            members,
            progress: ProgressBar::with_lines(),
            verdict,
        }
    }

    /// `outcome` is that of comparing the keys.
    fn finish(mut self, outcome: Result<(), CallError>) -> Result<ClusterVerdict, CallError> {
        if let Err(error) = outcome {
            if self.verdict.differences.is_empty() {
                return Err(error);
            }
            // A known difference matters more. The alarm CORRUPT, for one, can make reads fail.
            let note = format!("not all keys were compared: {error}");
            self.verdict.notes.push(note);
        }
        Ok(self.verdict)
    }

    async fn compare_tables(&mut self) -> Result<Vec<DifferingItem>, CallError> {
        self.catch_up().await?;
        let mut lasting = tables::differences(self.members).await?;
        for _ in 1..TABLE_ROUNDS {
            if lasting.is_empty() {
                break;
            }
            sleep(PAUSE).await;
            self.catch_up().await?;
            let again = tables::differences(self.members).await?;
            lasting.retain(|item| again.contains(item));
        }
        Ok(lasting)
    }

    async fn compare_keys(&mut self) -> Result<(), CallError> {
        let hashes = self.compare_hashes().await?;
        let hashes_differ = hashes.is_some();
        self.verdict.differences.extend(hashes);

        let known_differences = self.verdict.differences.len();
        self.compare_current_keys().await?;
        if hashes_differ && self.verdict.differences.len() == known_differences {
            let note = "the current keys are the same, so the members differ in their history, or \
                        in the row of --bump-revision";
            self.verdict.notes.push(note.to_owned());
        }
        Ok(())
    }

    /// The position of a member that runs stele, if there is one.
    async fn fastest_reader(&self) -> usize {
        for (position, member) in self.members.iter().enumerate() {
            let page = member.metrics().await;
            if page.is_some_and(|page| page.after("stele_").is_some()) {
                return position;
            }
        }
        0
    }

    /// Compares the voters' HashKV at a revision that all have.
    async fn compare_hashes(&mut self) -> Result<Option<DifferingItem>, CallError> {
        let mut earlier_compacted = None;
        for _ in 0..MAX_ROUNDS {
            let revision = self.catch_up().await?;
            let answers = match self.hashes(revision).await {
                Ok(answers) => answers,
                Err(error) if error.kind == CallErrorKind::Lagging => continue,
                Err(error) => return Err(error),
            };

            // Only hashes of the same two revisions are comparable (MNT-22).
            let compacted = differing(&answers, "compacted revision", |hash| hash.compact_revision);
            let hashed = differing(&answers, "hashed revision", |hash| hash.hash_revision);
            if compacted.is_some() && compacted == earlier_compacted {
                return Ok(compacted);
            }
            if compacted.is_none() && hashed.is_none() {
                let mut hashed = answers.iter().flatten().map(|hash| hash.hash_revision);
                self.verdict.revision = hashed.next().unwrap_or(revision);
                let item = format!("keys up to revision {}", self.verdict.revision);
                return Ok(differing(&answers, &item, |hash| {
                    format!("hash {}", hash.hash)
                }));
            }
            earlier_compacted = compacted;
            sleep(PAUSE).await;
        }
        let reason = "the members never had the same revisions";
        Err(format!("the keys were not compared, because {reason}; try again").into())
    }

    /// Asks all voters at once, so that a compaction rarely comes between them. A hash reads the whole
    /// store, so it has no time limit. The connection's pings notice a member that dies.
    async fn hashes(&mut self, revision: i64) -> Result<Vec<Option<HashKvResponse>>, CallError> {
        let asking = self.members.iter().map(|member| hash_of(member, revision));
        let mut hashing = Box::pin(try_join_all(asking));
        let began = Instant::now();
        loop {
            if let Ok(answers) = timeout(PAUSE, &mut hashing).await {
                return answers;
            }
            let seconds = began.elapsed().as_secs();
            self.progress
                .show_text(|| format!("the members have hashed their keys for {seconds} s"));
        }
    }

    /// Reads pages until more keys differ than are shown. Each page may be read at another revision,
    /// so a compaction does not undo the work.
    async fn compare_current_keys(&mut self) -> Result<(), CallError> {
        if self.members.len() < 2 {
            return Ok(());
        }
        let mut pages = KeyPages::new(self.fastest_reader().await);
        let mut differing_keys = 0;
        let mut revision = self.catch_up().await?;
        let mut renewed_at = Instant::now();
        let mut failures = 0;
        while !pages.is_finished() {
            if differing_keys > MAX_SHOWN {
                let note =
                    "the search for differing keys stopped early, so later keys may differ too";
                self.verdict.notes.push(note.to_owned());
                break;
            }
            if failures > 0 || renewed_at.elapsed().as_secs() >= RENEWAL_SECONDS {
                revision = self.catch_up().await?;
                renewed_at = Instant::now();
            }

            match pages.compare_next(self.members, revision).await {
                Ok(keys) => {
                    failures = 0;
                    differing_keys += keys.len();
                    self.verdict.differences.extend(keys);
                }
                Err(error) if error.kind == CallErrorKind::Lagging && failures < MAX_ROUNDS => {
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
            self.progress
                .show(pages.done_part(), || "of the keys are compared".to_owned());
        }
        Ok(())
    }

    /// Logs in again, because the last step may have outlasted the token. Then waits until every member
    /// has applied what is committed now, and returns the highest revision that all have.
    async fn catch_up(&mut self) -> Result<i64, CallError> {
        let connector = self.client.connect().await?.connector;
        for member in self.members.iter_mut() {
            member.connector = connector.clone();
            refresh_status(member).await?;
        }

        let indexes = self.members.iter().map(|member| member.status.raft_index);
        let committed = indexes.max().unwrap_or_default();
        for member in self.members.iter_mut() {
            wait_until_applied(member, committed, &mut self.progress).await?;
        }

        let headers = self
            .members
            .iter()
            .filter_map(|member| member.status.header);
        Ok(headers.map(|header| header.revision).min().unwrap_or(1))
    }
}

/// Waits for as long as the member makes progress.
async fn wait_until_applied(
    member: &mut FoundMember<'_>,
    committed: u64,
    progress: &mut ProgressBar,
) -> Result<(), CallError> {
    let name = member_name(member.member);
    let mut advanced_at = Instant::now();
    loop {
        let applied = member.status.raft_applied_index;
        if applied >= committed {
            return Ok(());
        }
        if advanced_at.elapsed() > START_LIMIT {
            return Err(CallError::other(format!(
                "member {name} lags: it stays at entry {applied} of {committed}; see its log, and \
                 check again when it has caught up"
            )));
        }

        progress.show_text(|| format!("member {name} has applied entry {applied} of {committed}"));
        // Under load, some member is always a few milliseconds behind.
        sleep(PAUSE / 10).await;
        refresh_status(member).await?;
        if member.status.raft_applied_index > applied {
            advanced_at = Instant::now();
        }
    }
}

async fn refresh_status(member: &mut FoundMember<'_>) -> Result<(), CallError> {
    let outcome = member.refresh_status().await;
    outcome.map_err(|error| member.failed("status", error))
}

fn is_learner(member: &FoundMember<'_>) -> bool {
    member.status.is_learner
}

/// `None` for a learner, and if etcd gives an outdated hash. The answer always has its `hash_revision`.
async fn hash_of(
    member: &FoundMember<'_>,
    revision: i64,
) -> Result<Option<HashKvResponse>, CallError> {
    if is_learner(member) {
        return Ok(None);
    }

    let hashing = member.call(async |link| {
        // For the compacted revision, etcd answers with an older hash (MNT-23). On an idle cluster no
        // later revision comes, so ask for the latest one without naming it.
        let before = RangeRequest {
            key: "\0".into(),
            revision: revision - 1,
            serializable: true,
            count_only: true,
            ..RangeRequest::default()
        };
        let read = KvClient::new(link.clone()).range(before).await;
        let is_refused = read.is_err_and(|status| status.message().ends_with(COMPACTED));
        // No read can show a compaction to the first revision.
        let is_compacted = is_refused || revision == 1;
        let request = HashKvRequest {
            revision: if is_compacted { 0 } else { revision },
        };
        let response = MaintenanceClient::new(link).hash_kv(request).await;
        let mut hash = response?.into_inner();

        // After a compaction to revision 0, etcd's cache also answers for that.
        if is_compacted && hash.compact_revision < revision {
            return Ok(None);
        }

        // etcd 3.5 lacks this field.
        if hash.hash_revision == 0 {
            let latest = hash.header.unwrap_or_default().revision;
            hash.hash_revision = if is_compacted { latest } else { revision };
        }
        Ok(Some(hash))
    });
    hashing.await.map_err(|error| member.failed("hash", error))
}

/// Compares one field of the voters' answers.
fn differing<T: ToString>(
    answers: &[Option<HashKvResponse>],
    item: &str,
    field: impl Fn(&HashKvResponse) -> T,
) -> Option<DifferingItem> {
    let values = answers.iter().map(|answer| match answer {
        Some(hash) => Some(field(hash).to_string()),
        None => Some(NOT_COMPARED.to_owned()),
    });
    difference(item, values.collect())
}
