//! Tells other threads about how many keys each lease has, and so what its revocation costs.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

/// Only multiples of this are recorded, so the usual lease with a few keys costs no memory.
const STEP_KEYS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct LeaseSizes(Mutex<HashMap<i64, usize>>);

impl LeaseSizes {
    /// The result is off by less than [`STEP_KEYS`].
    pub(crate) fn keys(&self, id: i64) -> usize {
        self.lock().get(&id).copied().unwrap_or(0)
    }

    /// The table calls this for each key that a lease gains or loses, and with 0 at its end.
    pub(super) fn update(&self, id: i64, keys: usize) {
        if keys == 0 {
            self.lock().remove(&id);
        } else if keys.is_multiple_of(STEP_KEYS) {
            self.lock().insert(id, keys);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<i64, usize>> {
        self.0.lock().expect("no holder of the lock panics")
    }
}
