//! The options that are not part of the Rust API. Every new option goes here.
//!
//! Programs may build a `Config` with a struct literal, so it cannot get another field. These
//! options are therefore stored in `Initial`, which has no literal, and read with `Config::private`.

use crate::config::flags;
use crate::config::sources::precedence::FlagValues;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PrivateOptions {
    /// Whether peers may run a release of etcd that applies entries differently.
    pub(crate) allows_old_etcd: bool,
}

impl PrivateOptions {
    pub(super) fn from_values(values: &FlagValues) -> PrivateOptions {
        PrivateOptions {
            allows_old_etcd: values.get(flags::STELE_ALLOW_OLD_ETCD),
        }
    }
}
