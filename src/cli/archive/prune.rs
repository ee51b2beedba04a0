//! `archive prune`: shows and deletes the objects of a line that has ended.

use clap::Args;

use super::list;
use super::place::ArchivePlace;
use crate::archive::{self, Catalog, Target};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::print;

#[derive(Debug, Args)]
pub(in crate::cli) struct ArchivePrune {
    #[command(flatten)]
    place: ArchivePlace,
    /// The line to delete; see `archive list`
    #[arg(long)]
    line: String,
    /// Delete it. Without this, the command only shows what would be deleted
    #[arg(long)]
    yes: bool,
}

impl ArchivePrune {
    pub(super) async fn run(self) -> Result<String, Failure> {
        let Catalog { bucket, lines } = self.place.read().await?;
        let line = archive::choose(&lines, Some(&self.line), Target::Newest)?;
        // A restore also accepts a line's earlier names. Here one could be that of a pruned fork.
        if line.name() != self.line {
            let text = format!(
                "no line is called {:?} any more; see `stele archive list`",
                self.line
            );
            return Err(Failure::new(EXIT_ERROR, text));
        }

        let removals = archive::without(&lines, line)?;
        let name = line.name();
        let span = line.span();
        let mut text = format!(
            "line {name} goes from {} to {}. Only it uses:\n",
            span.from, span.to
        );
        for removal in &removals {
            text += &format!("  {}: {}\n", removal.folder(), list::size(removal.size()));
        }
        if line.replaced_by(&lines).is_none() {
            text += "No later line has replaced it, so it may be the only backup of its cluster.\n";
        }
        if !self.yes {
            return Ok(text + "nothing was deleted; pass --yes for that\n");
        }

        print(&(text + "checking for up to 30 s that its writer is gone\n"));
        archive::prune(&bucket, line, &removals).await?;
        Ok(format!("deleted line {name}\n"))
    }
}
