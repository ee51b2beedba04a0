//! The options that limit the store's size.

use crate::cluster::space::{CompactWhenFull, DiskReserve};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};

pub(crate) fn disk_reserve(values: &FlagValues) -> DiskReserve {
    match u64::try_from(values.get(flags::STELE_DISK_RESERVE_BYTES)) {
        Ok(0) => DiskReserve::Automatic,
        Ok(bytes) => DiskReserve::Bytes(bytes),
        Err(_) => DiskReserve::Off,
    }
}

pub(crate) fn compact_when_full(values: &FlagValues) -> Result<CompactWhenFull, ConfigError> {
    match values.get(flags::STELE_COMPACT_WHEN_FULL).as_str() {
        "always" => Ok(CompactWhenFull::Always),
        "never" => Ok(CompactWhenFull::Never),
        text => invalid(format!(
            "--stele-compact-when-full is {text:?}, must be one of: never, always"
        )),
    }
}
