//! Reads an archive.
//!
//! `runs` lists the objects, and `lines` chains the runs. `plan` chooses the line, the base and the
//! segments for a target. `replay` applies them to a temporary store, which `tools` saves or checks.

mod lines;
mod plan;
mod replay;
mod runs;
mod tools;

pub(crate) use lines::{Line, Stretch, read_lines};
pub(super) use lines::{line_of, lines_of};
pub(crate) use plan::{Target, choose};
pub(super) use runs::{Run, read_runs};
pub(crate) use tools::{restore, verify};
