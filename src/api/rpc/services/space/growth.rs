//! Computes a prefix's growth from the sizes that this member reported earlier. Nothing is sampled
//! in the background, so growth costs nothing while no client asks for it.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::proto::space::{Growth, Usage};

/// The shortest time between two stored samples of a prefix. For a client that polls regularly,
/// growth is measured over the last one to two periods.
const PERIOD: Duration = Duration::from_secs(30);

/// An older sample is not used, because it says nothing about what grows now.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The table of samples is cleared when it holds this many prefixes (about 2 MB). That is enough
/// for a few `stele top` clients.
const MAX_PREFIXES: usize = 14_000;

/// The older and the newer sample of each prefix. Prefixes are hashed, as they can be long.
#[derive(Default)]
pub(in crate::api::rpc) struct GrowthSamples(Mutex<HashMap<u64, [(Instant, Usage); 2]>>);

impl GrowthSamples {
    /// Records a sample and returns the growth, or `None` if the last minute has no sample.
    pub(super) fn observe(
        &self,
        key: &[u8],
        is_prefix: bool,
        usage: Usage,
        now: Instant,
    ) -> Option<Growth> {
        let mut samples = self.0.lock();
        let hash = samples.hasher().hash_one((key, is_prefix));
        let Some([older, newer]) = samples.get_mut(&hash) else {
            if samples.len() >= MAX_PREFIXES {
                samples.clear();
            }
            samples.insert(hash, [(now, usage); 2]);
            return None;
        };
        if now - newer.0 >= PERIOD {
            *older = std::mem::replace(newer, (now, usage));
        }
        if now - older.0 > MAX_AGE {
            *older = *newer;
        }
        let (then, before) = *older;
        (then < now).then(|| Growth {
            milliseconds: (now - then).as_millis().max(1) as i64,
            change: Some(Usage {
                keys: usage.keys - before.keys,
                bytes: usage.bytes - before.bytes,
                history_versions: usage.history_versions - before.history_versions,
                history_bytes: usage.history_bytes - before.history_bytes,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_covers_at_most_the_last_minute() {
        let (samples, start) = (GrowthSamples::default(), Instant::now());
        let observe = |is_prefix, seconds, keys| {
            let usage = Usage {
                keys,
                ..Usage::default()
            };
            let now = start + Duration::from_secs(seconds);
            let growth = samples.observe(b"a/", is_prefix, usage, now)?;
            Some((growth.change?.keys, growth.milliseconds))
        };
        assert_eq!(observe(true, 0, 5), None);
        assert_eq!(observe(false, 1, 1), None);
        assert_eq!(observe(true, 30, 9), Some((4, 30_000)));
        assert_eq!(observe(true, 59, 9), Some((4, 59_000)));
        assert_eq!(observe(true, 60, 2), Some((-7, 30_000)));
        assert_eq!(observe(true, 110, 3), Some((1, 50_000)));
        assert_eq!(observe(true, 130, 7), Some((4, 20_000)));
        assert_eq!(observe(true, 86_400, 1000), None);
        assert_eq!(observe(true, 86_402, 1000), Some((0, 2000)));
    }
}
