//! Creates the user root and enables auth before clients are served (`ETCD_ROOT_PASSWORD`).
//!
//! This takes three commands: add the user, grant it the root role, and enable auth. Every member
//! that has the password proposes whichever command is still needed. Members can do this
//! concurrently, because a duplicate has no effect. An existing root user keeps its password.

use std::time::Duration;

use tracing::info;
use zeroize::Zeroizing;

use crate::cluster::consensus::{Consensus, ProposeError};
use crate::proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use crate::state::auth::{PasswordError, Passwords, ROOT, table};
use crate::state::machine::Published;
use crate::state::machine::command::{AuthChange, AuthChangeKind, Origin};

/// Delay between retries, for example while there is no leader.
const RETRY: Duration = Duration::from_millis(100);

/// Returns when there is a user root with the role root, and authentication is on.
///
/// # Errors
/// When the password cannot be hashed, or consensus stops.
pub(super) async fn ensure(
    consensus: &Consensus,
    published: &Published,
    passwords: &Passwords,
    password: &Zeroizing<String>,
) -> Result<(), PasswordError> {
    if published.permissions().is_enabled() {
        return Ok(());
    }

    let mut hash = None;
    let mut is_logged = false;
    loop {
        let permissions = published.permissions().clone();
        if permissions.is_enabled() {
            info!(
                "ETCD_ROOT_PASSWORD has turned authentication on, so clients must log in; to undo \
                 this, remove the variable and run `etcdctl --user root auth disable`"
            );
            return Ok(());
        }
        let change = match permissions.user(ROOT) {
            None => {
                let hash = match &hash {
                    Some(hash) => hash,
                    None => hash.insert(passwords.hash(password.clone()).await?),
                };
                AuthChangeKind::UserAdd(AuthUserAddRequest {
                    name: ROOT.to_owned(),
                    hashed_password: table::encode_hash(hash),
                    ..AuthUserAddRequest::default()
                })
            }
            Some(root) if !root.is_root() => {
                AuthChangeKind::UserGrantRole(AuthUserGrantRoleRequest {
                    user: ROOT.to_owned(),
                    role: ROOT.to_owned(),
                })
            }
            Some(_) => AuthChangeKind::Enable(AuthEnableRequest {}),
        };
        let change = AuthChange {
            change: Some(change),
        };
        match consensus.propose(Origin::Member, change).await {
            // A rejection means that another member has already made this change.
            Ok(()) | Err(ProposeError::Rejected(_)) => {}
            Err(ProposeError::Stopped) => return Err(PasswordError::Stopped),
            Err(error) => {
                if !is_logged {
                    info!(%error, "cannot create the user root yet; will retry");
                    is_logged = true;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
