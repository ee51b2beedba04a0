//! Decides when a failed script runs again, so that no test fails by chance.
//!
//! Real etcd sometimes responds differently on a busy machine. Against etcd, a script therefore
//! fails only if it differs from its recorded output in all [`RUNS`] runs. Against stele, the first
//! wrong response fails the test, unless the leader changed during the script. A stalled machine
//! can cause such an election, so the script then runs again.
//!
//! Each retry and its cause are written directly to stderr, bypassing the test runner's
//! capture.

use std::io::Write as _;

/// The maximum number of runs for one script.
pub(crate) const RUNS: usize = 3;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The output differs, or the script failed in another way.
    #[error("{0}")]
    Wrong(String),
    /// The script failed, and the leader changed while it ran.
    #[error("the leader has changed\n{0}")]
    RoleLost(String),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        Failure::Wrong(format!("{error:#}"))
    }
}

/// Runs `attempt` until its outcome is final. Calls `announce` before each retry.
pub(crate) async fn certain<F>(
    is_reference: bool,
    mut attempt: impl FnMut() -> F,
    mut announce: impl FnMut(&Failure),
) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    for _ in 1..RUNS {
        match attempt().await {
            Err(failure) if is_reference || matches!(failure, Failure::RoleLost(_)) => {
                announce(&failure);
            }
            outcome => return outcome,
        }
    }
    attempt().await
}

/// Reports on stderr that a script runs again, and why.
pub(crate) fn announce(name: &str, failure: &Failure) {
    // A failed write to stderr does not affect the test's result.
    let _ = writeln!(std::io::stderr(), "\nREPEATED {name}: {failure}");
}

#[tokio::test]
async fn only_failures_of_etcd_and_elections_are_retried() {
    let ok = &Ok(());
    let wrong = &Err(Failure::Wrong(String::new()));
    let elected = &Err(Failure::RoleLost(String::new()));
    // Each list has one outcome per expected run, so it also checks the number of runs.
    for (is_reference, outcomes) in [
        (true, vec![ok]),
        (true, vec![wrong, ok]),
        (true, vec![wrong, wrong, ok]),
        (true, vec![wrong, wrong, wrong]),
        (false, vec![wrong]),
        (false, vec![elected, wrong]),
        (false, vec![elected, ok]),
        (false, vec![elected, elected, elected]),
    ] {
        let (mut left, mut retries) = (outcomes.iter().copied().cloned(), 0);
        let attempt = || std::future::ready(left.next().expect("one run too many"));
        let outcome = certain(is_reference, attempt, |_| retries += 1).await;
        assert_eq!((left.len(), retries + 1), (0, outcomes.len()));
        assert_eq!(outcome.is_ok(), outcomes[retries].is_ok(), "{outcomes:?}");
    }
}
