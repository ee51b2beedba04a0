//! `archive`: lists, restores, verifies and prunes a continuous backup. It needs no running member.

mod list;
mod place;
mod prune;
mod restore;
mod time;
mod verify;

use clap::Subcommand;

use super::failure::{EXIT_BAD_FEATURE, Failure};
pub(super) use place::{ArchiveKeyOption, on_replay_thread};
pub(super) use restore::ArchiveMoment;

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveTool {
    /// Shows which times and revisions can be restored, and any gaps, forks or steps of the clock
    List(place::ArchivePlace),
    /// Writes the state of one moment to a snapshot file
    Restore(restore::ArchiveRestore),
    /// Checks that the archive has a writer and no hole, and that its newest part replays correctly
    Verify(Box<verify::ArchiveVerify>),
    /// Deletes a line that has ended, after showing what would be deleted
    Prune(prune::ArchivePrune),
}

impl ArchiveTool {
    /// Returns the text for stdout.
    pub(super) fn run(self, is_json: bool) -> Result<String, Failure> {
        let only_text = |name| {
            let text = format!("unsupported output format: archive {name} prints only text");
            Err(Failure::new(EXIT_BAD_FEATURE, text))
        };
        on_replay_thread(async move || match self {
            ArchiveTool::List(place) if is_json => Ok(list::json(&place.read().await?.lines)),
            ArchiveTool::List(place) => Ok(list::text(&place.read().await?.lines)),
            ArchiveTool::Restore(options) => options.run(is_json).await,
            ArchiveTool::Verify(_) if is_json => only_text("verify"),
            ArchiveTool::Verify(options) => options.run().await,
            ArchiveTool::Prune(_) if is_json => only_text("prune"),
            ArchiveTool::Prune(options) => options.run().await,
        })
    }
}
