//! The one rule for the revision of a restored cluster.
//!
//! **Clients may have seen the highest revision of any line, plus all that a cluster can have written
//! since the restored line ended.** The lost cluster may have run on without its archive.

use super::lines::Line;
use crate::archive::Time;

/// The bump that etcd's manual and ours advise.
pub(crate) const USUAL_BUMP: i64 = 1_000_000_000;

/// No cluster writes faster.
const REVISIONS_PER_MS: i64 = 200;

/// A wrong clock must not raise the revision beyond what a JSON number holds.
const MAX_UNARCHIVED: i64 = 10_000_000_000_000;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SeenRevisions {
    /// A cluster has certainly reached this revision.
    pub(crate) archived: i64,
    /// No client has seen a later revision.
    pub(crate) possible: i64,
}

impl SeenRevisions {
    pub(crate) fn highest_of<'a>(lines: impl IntoIterator<Item = &'a Line>) -> i64 {
        let ends = lines.into_iter().map(|line| line.span().to.revision);
        ends.max().unwrap_or(0)
    }

    /// `archived` is the [highest revision](SeenRevisions::highest_of) of all lines.
    pub(crate) fn now(archived: i64, restored: &Line) -> SeenRevisions {
        let archived = archived.max(restored.span().to.revision);
        let elapsed_ms = Time::now().0.saturating_sub(restored.complete_at().0);
        let unarchived = elapsed_ms.saturating_mul(REVISIONS_PER_MS);
        SeenRevisions {
            archived,
            possible: archived + unarchived.clamp(0, MAX_UNARCHIVED),
        }
    }

    /// The revision that a restore chooses by itself. The margin covers clocks that differ.
    pub(crate) fn safe_revision(self) -> i64 {
        self.possible + USUAL_BUMP
    }

    /// A round `--bump-revision` for a state at `revision`. It is enough for over an hour.
    pub(crate) fn advised_bump(self, revision: i64) -> i64 {
        ((self.safe_revision() - revision) / USUAL_BUMP + 1) * USUAL_BUMP
    }
}
