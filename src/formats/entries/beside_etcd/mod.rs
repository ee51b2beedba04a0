//! The rules that exist only because a member may run etcd, which applies some commands differently.
//!
//! [`classify`] judges a command before it is proposed, and its header records the verdict. If a
//! member turns into etcd later, `hazards` reads the verdicts back, for the leader that sends it
//! entries and for the conversion of its log.
//!
//! | etcd's accident | rule | needed beside |
//! |---|---|---|
//! | checks no permissions during an alarm | `commands` checks them first | 3.5 |
//! | skips the ranges in another member's transaction | `commands` refuses one that may fail | 3.5, 3.6 |
//! | logs malformed fields and names | `repair` mends the entry | 3.5, 3.6 |
//! | panics if a put keeps the value of a deleted key | `commands` refuses the transaction | 3.5 to 3.7 |
//! | sorts a role's permissions unstably | the machine imitates it, in `auth::go_sort` | 3.5 to 3.7 |
//! | judges an inverted range by the shape of a tree | the machine imitates it, in `auth::etcd_tree` | 3.5 to 3.7 |

pub(super) mod commands;
pub(super) mod hazards;
pub(super) mod repair;

use crate::state::machine::command::{Body, Header};
use crate::state::machine::{CommandError, Published};

/// How etcd would apply a command.
pub(super) enum OnEtcd {
    Alike,
    /// Alike, if the machine imitates etcd.
    Imitated,
    /// etcd would crash or get another result. Beside etcd, the client gets this error.
    Differently(CommandError),
}

pub(super) fn classify(header: &Header, body: &Body, published: &Published) -> OnEtcd {
    let checked = match body {
        Body::Txn(txn) => commands::check_beside_etcd(txn, header, published),
        _ => commands::check_beside_etcd_3_5(body, header, published),
    };
    match (checked, body) {
        (Err(error), _) => OnEtcd::Differently(error),
        (Ok(()), Body::AuthChange(_)) => OnEtcd::Imitated,
        (Ok(()), _) => OnEtcd::Alike,
    }
}
