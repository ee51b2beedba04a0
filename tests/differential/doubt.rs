//! Separates real differences from flaky responses of etcd. Real etcd is the *reference*, and the
//! server under test is the *subject*.
//!
//! On a busy machine we tolerate a flaky response from etcd, but never from the subject. A seed
//! with a difference runs up to [`RUNS`] times. The difference is dismissed if etcd then returns
//! the subject's earlier response, or responds to a request that it had left unanswered. If etcd
//! repeats its response, the test fails, even if the subject's response has changed. A seed fixes
//! the order of comparisons, so a comparison has the same number in every run.
//!
//! Each repetition is reported directly on stderr, bypassing the test runner's capture.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;

/// The maximum number of runs for one seed.
pub const RUNS: usize = 3;

/// Which server may be at fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The reference did not respond, or violated the protocol.
    Reference,
    /// The subject did not respond, or violated the protocol.
    Subject,
    /// The responses differ.
    Either(Doubt),
}

/// A failed comparison that the next run must check again, with the subject's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    number: u64,
    subject: String,
}

/// Numbers the comparisons of a seed. Clones share the counter.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    compared: u64,
    doubt: Option<Doubt>,
}

impl Ledger {
    /// `doubt` is the failed comparison that this run must check again, if any.
    pub fn new(doubt: Option<Doubt>) -> Ledger {
        Ledger(Arc::new(Mutex::new(Entries { compared: 0, doubt })))
    }

    /// Counts a comparison. `answer` is the reference's response. If this comparison failed in the
    /// previous run and `answer` equals the subject's response in that run, the doubt is resolved.
    pub fn compared(&self, answer: &dyn Debug) {
        let mut entries = self.0.lock();
        entries.compared += 1;
        let number = entries.compared;
        let is_confirmed =
            |doubt: &mut Doubt| doubt.number == number && doubt.subject == format!("{answer:?}");
        entries.doubt.take_if(is_confirmed);
    }

    /// Describes a difference in the latest comparison.
    pub fn differs(&self, subject: &dyn Debug) -> Cause {
        Cause::Either(Doubt {
            number: self.0.lock().compared,
            subject: format!("{subject:?}"),
        })
    }

    /// Whether no doubt remains. A doubt is resolved when the reference gives the response that the
    /// subject gave in the earlier run.
    pub fn is_settled(&self) -> bool {
        self.0.lock().doubt.is_none()
    }
}

/// Runs a seed until the result is conclusive. Each run calls `attempt` with the unresolved
/// [`Doubt`], if any. `attempt` returns either the difference that it found, or its result and
/// whether the doubt was resolved.
pub async fn certain<T, E, F>(
    mut attempt: impl FnMut(Option<Doubt>) -> F,
    cause: impl Fn(&E) -> Cause,
    announce: impl Fn(&E),
) -> Result<T, E>
where
    F: Future<Output = Result<(T, bool), E>>,
{
    let mut difference = match attempt(None).await {
        Ok((result, _)) => return Ok(result),
        Err(difference) => difference,
    };
    for _ in 1..RUNS {
        let doubt = match cause(&difference) {
            Cause::Subject => break,
            Cause::Reference => None,
            Cause::Either(doubt) => Some(doubt),
        };
        announce(&difference);
        match attempt(doubt).await {
            Ok((result, true)) => return Ok(result),
            // The reference repeated its response, so the subject's earlier response was wrong.
            Ok((_, false)) => break,
            Err(again) => difference = again,
        }
    }
    Err(difference)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates runs of one comparison, given both servers' responses in each run.
    async fn play(runs: &[(&str, &str)]) -> (bool, usize) {
        let mut made = 0;
        let attempt = |doubt| {
            let (reference, subject) = runs[made];
            made += 1;
            let ledger = Ledger::new(doubt);
            ledger.compared(&"the same at all times");
            ledger.compared(&reference);
            let outcome = match reference == subject {
                true => Ok(((), ledger.is_settled())),
                false => Err(ledger.differs(&subject)),
            };
            std::future::ready(outcome)
        };
        let outcome = certain(attempt, Cause::clone, |_| {}).await;
        (outcome.is_ok(), made)
    }

    #[tokio::test]
    async fn a_flaky_response_of_etcd_is_tolerated() {
        assert_eq!(play(&[("2", "2")]).await, (true, 1));
        assert_eq!(play(&[("3", "2"), ("2", "2")]).await, (true, 2));
        assert_eq!(play(&[("3", "2"), ("4", "2"), ("2", "2")]).await, (true, 3));
    }

    #[tokio::test]
    async fn a_repeated_difference_fails() {
        assert_eq!(
            play(&[("2", "3"), ("2", "3"), ("2", "3")]).await,
            (false, 3)
        );
    }

    #[tokio::test]
    async fn a_flaky_response_of_the_subject_fails() {
        assert_eq!(play(&[("2", "3"), ("2", "2")]).await, (false, 2));
    }

    #[tokio::test]
    async fn only_a_failure_of_etcd_is_retried() {
        for (cause, expected) in [(Cause::Reference, (true, 2)), (Cause::Subject, (false, 1))] {
            let mut made = 0;
            let attempt = |_| {
                made += 1;
                std::future::ready(match made {
                    1 => Err(cause.clone()),
                    _ => Ok(((), true)),
                })
            };
            let is_ok = certain(attempt, Cause::clone, |_| {}).await.is_ok();
            assert_eq!((is_ok, made), expected, "{cause:?}");
        }
    }
}
