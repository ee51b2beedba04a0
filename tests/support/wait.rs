//! Polls until something has happened. A failure says what was awaited, and what was seen last.
//!
//! ```text
//! let wait = Wait::until("the put succeeds");
//! while let Err(status) = client.call(put.clone()).await {
//!     wait.again(status).await;
//! }
//! ```

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The time limit for anything that must happen eventually. It only keeps a test from hanging, so
/// it allows for a very busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// The delay between two attempts.
pub const PAUSE: Duration = Duration::from_millis(25);

pub struct Wait {
    what: &'static str,
    started: Instant,
    patience: Duration,
    pause: Duration,
}

impl Wait {
    pub fn until(what: &'static str) -> Wait {
        Wait {
            what,
            started: Instant::now(),
            patience: PATIENCE,
            pause: PAUSE,
        }
    }

    #[must_use]
    pub fn within(self, patience: Duration) -> Wait {
        Wait { patience, ..self }
    }

    #[must_use]
    pub fn every_ms(self, milliseconds: u64) -> Wait {
        let pause = Duration::from_millis(milliseconds);
        Wait { pause, ..self }
    }

    /// Pauses before the next attempt, or panics if the time is up. `last` is what the last attempt
    /// has seen.
    pub async fn again(&self, last: impl Debug) {
        if let Err(failure) = self.try_again(last).await {
            panic!("{failure}");
        }
    }

    /// Like [`Wait::again`], but returns the failure.
    pub async fn try_again(&self, last: impl Debug) -> Result<(), String> {
        let (what, waited) = (self.what, self.started.elapsed());
        if waited >= self.patience {
            return Err(format!(
                "timed out after {waited:.0?} waiting until {what}; last seen: {last:?}"
            ));
        }
        tokio::time::sleep(self.pause).await;
        Ok(())
    }
}
