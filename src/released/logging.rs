//! The first release's names in `logging`. That module kept its path, so it includes this file.

pub use crate::logging::{LogFormat as Format, LogOutput as Output, LogSettings as Settings};
