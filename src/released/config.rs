//! The first release's names in `config`. That module kept its path, so it includes this file.

pub use crate::config::{Action as Request, AutoTls as SelfMades, FirstStart as Start};

pub fn usage() -> String {
    crate::config::USAGE.to_owned()
}
