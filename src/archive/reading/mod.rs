//! Reads an archive.
//!
//! `runs` lists the objects, and `lines` chains the runs. `choice` picks the line for a target, and
//! `plan` the base and the segments. `replay` applies them to a temporary store, which `restore`
//! saves and `verify` checks. `ended` has the work that needs proof that a line's writer is gone.
//! `base_copy` holds a downloaded base, and `seen` says which revision a restore must exceed.
//! `earlier` tells a founder whether its cluster has run before.

mod base_copy;
mod choice;
mod earlier;
mod ended;
mod lines;
mod plan;
mod replay;
mod restore;
mod runs;
mod seen;
mod verify;

pub(crate) use choice::choose;
pub(super) use choice::line_for_auto_restore;
pub(crate) use earlier::EarlierLine;
pub(crate) use ended::{EndedLine, Founder, has_writer, prune, without};
pub(crate) use lines::{Catalog, Line, Stretch};
pub(super) use lines::{line_of, lines_of};
pub(crate) use plan::Target;
pub(crate) use restore::{hash_at, restore};
pub(crate) use runs::is_archive;
pub(super) use runs::{Run, read_runs};
pub(crate) use seen::{SeenRevisions, USUAL_BUMP};
pub(crate) use verify::{check_restorable, check_writer, verify};
