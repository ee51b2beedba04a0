//! Adds an explanation to a command's error if the member has no leader.
//!
//! A call without a quorum just times out, so the member is asked afterwards. The call itself does
//! not require a leader, because it should outlast an election.

use std::time::Duration;

use super::error::{CallError, CallErrorKind, NO_LEADER_EXPLANATION};
use super::{ClientOptions, requiring_leader};
use crate::cli::failure::Failure;
use crate::proto::client::etcdserverpb::StatusRequest;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;

/// The longest delay of the error. A running member answers without its peers or its disk.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn explained<T>(
    client: &ClientOptions,
    working: impl Future<Output = Result<T, CallError>>,
) -> Result<T, Failure> {
    let error = match working.await {
        Ok(result) => return Ok(result),
        Err(error) => error,
    };
    let may_lack_leader = matches!(
        error.kind,
        CallErrorKind::TimedOut | CallErrorKind::Unavailable
    );
    let lacks_leader = error.is_no_leader() || (may_lack_leader && reports_no_leader(client).await);
    let mut failure = Failure::from(error);
    if lacks_leader {
        failure.text += &format!(
            "\nThe member has no leader. {NO_LEADER_EXPLANATION}\n\
             `stele status --cluster` shows all members."
        );
    }
    Err(failure)
}

async fn reports_no_leader(client: &ClientOptions) -> bool {
    let probe = ClientOptions {
        // A login needs a quorum, and the member checks for a leader before it checks the user.
        user: None,
        command_timeout: Some(PROBE_TIMEOUT),
        // Leave time for the next endpoint.
        dial_timeout: PROBE_TIMEOUT / 3,
        ..client.clone()
    };
    let request = requiring_leader(StatusRequest {});
    let asking = probe
        .within_timeout(async |link, _| Ok(MaintenanceClient::new(link).status(request).await?));
    match asking.await {
        Ok(status) => status.get_ref().leader == 0,
        Err(error) => error.is_no_leader(),
    }
}
