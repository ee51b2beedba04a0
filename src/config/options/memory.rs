//! Divides a member's memory between caches and responses.
//!
//! The total is `--stele-memory-bytes`, or else the limit of the process's cgroup. A cgroup limit
//! can lower the default budgets but never raises them, because other processes may share the
//! cgroup. A budget that is set explicitly, such as with `--stele-cache-bytes`, is never adjusted.

use crate::config::flags::{self, Key};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, invalid, size};
use crate::limits::cgroup;

/// The lowest accepted `--stele-memory-bytes`. An idle member needs about half of this.
const MIN_TOTAL_BYTES: usize = 64 << 20;

/// A budget up to this size was probably meant in megabytes.
const MAX_WITHOUT_UNIT: u64 = 16_384;

/// Reserved for code, connections, queued writes, and freed memory that the allocator still holds.
const OVERHEAD_BYTES: usize = 192 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryShares {
    /// `None`: neither `--stele-memory-bytes` nor a cgroup sets a limit.
    pub total_bytes: Option<usize>,
    /// The budget for RocksDB's block cache and write buffers. The caches of recent keys, large
    /// values and events can take as much again.
    pub cache_bytes: usize,
    /// The budget for large responses that clients have not finished reading.
    pub max_inflight_bytes: usize,
    /// The memory limit for one response. A response larger than `max_inflight_bytes` takes that
    /// whole budget.
    pub max_response_bytes: usize,
}

pub(crate) fn shares(
    values: &FlagValues,
    notices: &mut Vec<String>,
) -> Result<MemoryShares, ConfigError> {
    for key in [flags::STELE_CACHE_BYTES, flags::STELE_MAX_INFLIGHT_BYTES] {
        if let bytes @ 1..=MAX_WITHOUT_UNIT = values.get(key) {
            let name = key.flag.name;
            notices.push(format!(
                "--{name} is only {bytes} bytes; did you mean {bytes}MiB?"
            ));
        }
    }
    divide(values, cgroup::limit(cgroup::MEMORY_BYTES))
}

fn divide(values: &FlagValues, cgroup_bytes: Option<usize>) -> Result<MemoryShares, ConfigError> {
    let given_bytes = match size(values, flags::STELE_MEMORY_BYTES)? {
        0 => None,
        bytes @ ..MIN_TOTAL_BYTES => {
            return invalid(format!(
                "--stele-memory-bytes is {bytes}, must be at least {MIN_TOTAL_BYTES}, \
                 or 0 to follow the cgroup's limit"
            ));
        }
        bytes => Some(bytes),
    };
    let part = |key: Key<u64>, divisor: usize| {
        size(values, key).map(|bytes| match (given_bytes, cgroup_bytes) {
            _ if values.is_given(key.flag) => bytes,
            (Some(total), _) => total / divisor,
            (None, Some(total)) => bytes.min(total / divisor),
            (None, None) => bytes,
        })
    };
    let total_bytes = given_bytes.or(cgroup_bytes);
    let max_inflight_bytes = part(flags::STELE_MAX_INFLIGHT_BYTES, 4)?;
    let cache_bytes = part(flags::STELE_CACHE_BYTES, 8)?;
    let for_response = |total: usize| {
        let unused = total
            .saturating_sub(cache_bytes.saturating_mul(2))
            .saturating_sub(OVERHEAD_BYTES);
        // A small limit cannot spare two fifths: a busy member needs its overhead in any case.
        let spare = total.saturating_sub(OVERHEAD_BYTES);
        let least = spare.min(total / 5 * 2).max(total / 4);
        unused.max(least).max(max_inflight_bytes)
    };
    Ok(MemoryShares {
        total_bytes,
        cache_bytes,
        max_inflight_bytes,
        max_response_bytes: total_bytes.map_or(usize::MAX, for_response),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_option_wins_over_the_total_and_the_total_over_the_cgroup() {
        let mib = |line: &str, cgroup_mib: Option<usize>| {
            let values = FlagValues::from_args(line.split_whitespace().map(str::to_owned))?;
            let shares = divide(&values, cgroup_mib.map(|mib| mib << 20))?;
            Ok::<_, ConfigError>((shares.cache_bytes >> 20, shares.max_inflight_bytes >> 20))
        };
        assert_eq!(mib("", None), Ok((128, 1024)));
        assert_eq!(mib("", Some(8192)), Ok((128, 1024)));
        assert_eq!(mib("", Some(384)), Ok((48, 96)));
        assert_eq!(
            mib("--stele-cache-bytes=134217728", Some(384)),
            Ok((128, 96))
        );
        assert_eq!(
            mib("--stele-memory-bytes=8589934592", Some(384)),
            Ok((1024, 2048))
        );
        assert!(mib("--stele-memory-bytes=384", None).is_err());
    }

    #[test]
    fn one_response_leaves_the_overhead_of_a_small_limit() {
        let values = FlagValues::from_args(std::iter::empty::<String>()).unwrap();
        for (limit_mib, response_mib) in [(128, 32), (256, 64), (300, 108), (366, 146)] {
            let shares = divide(&values, Some(limit_mib << 20)).unwrap();
            assert_eq!(shares.max_response_bytes >> 20, response_mib);
        }
    }
}
