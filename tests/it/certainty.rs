//! Decides when a failed script runs again, so that no test fails by chance.
//!
//! Real etcd sometimes responds differently on a busy machine, so a recording counts as stale
//! only if all [`RUNS`] runs differ. A wrong response from our server always fails the test.
//! The exception for both servers is an election caused by a stalled machine.
//!
//! Each retry and its cause are written directly to stderr, bypassing the test runner's
//! capture.

use std::io::Write as _;

/// How often a script runs at most.
pub(crate) const RUNS: usize = 3;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The output differs, or the script failed in another way.
    Wrong(String),
    /// The script failed, and the leader changed while it ran.
    RoleLost(String),
}

impl Failure {
    pub(crate) fn report(self) -> String {
        match self {
            Failure::Wrong(report) => report,
            Failure::RoleLost(report) => format!("the leader has changed\n{report}"),
        }
    }
}

impl From<String> for Failure {
    fn from(report: String) -> Failure {
        Failure::Wrong(report)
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

/// Says that the script `name` runs once more, and why.
pub(crate) fn announce(name: &str, failure: &Failure) {
    let (reason, report) = match failure {
        Failure::Wrong(report) => ("etcd has answered otherwise than recorded", report),
        Failure::RoleLost(report) => ("an election came in between", report),
    };
    // The outcome does not depend on this message.
    let _ = writeln!(
        std::io::stderr(),
        "\nREPEATED {name}: {reason}; it runs again. What differed:\n{report}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Supplies one of `outcomes` per run. Returns the final outcome and the number of retries.
    async fn run(is_reference: bool, outcomes: &[Result<(), Failure>]) -> (bool, usize) {
        let (mut runs, mut announced) = (0, 0);
        let attempt = || {
            let outcome = match &outcomes[runs] {
                Ok(()) => Ok(()),
                Err(Failure::Wrong(text)) => Err(Failure::Wrong(text.clone())),
                Err(Failure::RoleLost(text)) => Err(Failure::RoleLost(text.clone())),
            };
            runs += 1;
            std::future::ready(outcome)
        };
        let outcome = certain(is_reference, attempt, |_| announced += 1).await;
        assert_eq!(runs, announced + 1, "every repetition is announced");
        (outcome.is_ok(), runs)
    }

    fn wrong() -> Result<(), Failure> {
        Err(Failure::Wrong("rev=3 instead of rev=2".to_owned()))
    }

    fn role_lost() -> Result<(), Failure> {
        Err(Failure::RoleLost("no leader".to_owned()))
    }

    #[tokio::test]
    async fn etcd_may_answer_otherwise_now_and_then() {
        assert_eq!(run(true, &[Ok(())]).await, (true, 1));
        assert_eq!(run(true, &[wrong(), Ok(())]).await, (true, 2));
        assert_eq!(run(true, &[wrong(), wrong(), Ok(())]).await, (true, 3));
    }

    #[tokio::test]
    async fn a_record_that_etcd_never_confirms_is_stale() {
        assert_eq!(run(true, &[wrong(), wrong(), wrong()]).await, (false, 3));
    }

    #[tokio::test]
    async fn our_own_wrong_answer_counts_at_once() {
        assert_eq!(run(false, &[wrong(), Ok(())]).await, (false, 1));
        assert_eq!(
            run(false, &[role_lost(), wrong(), Ok(())]).await,
            (false, 2)
        );
    }

    #[tokio::test]
    async fn an_election_is_nobodys_answer() {
        assert_eq!(run(false, &[role_lost(), Ok(())]).await, (true, 2));
        assert_eq!(
            run(false, &[role_lost(), role_lost(), role_lost()]).await,
            (false, 3)
        );
    }
}
