//! Lists the scripts that do not run against a cluster, with the reasons.
//! `scripts_against_a_cluster_of_etcd` checks that all other scripts pass on real etcd.

use crate::support::process::Program;
use crate::target::Role;

/// The scripts in these folders test how a request is parsed and evaluated. That is the same on a
/// leader and a follower. `tests/differential` sends such requests through all members.
const SAME_EVERYWHERE: [&str; 6] = ["delete/", "gateway/", "put/", "range/", "revision/", "txn/"];

pub(crate) fn is_exempt(script: &str, program: Program, role: Role) -> bool {
    match script {
        _ if role == Role::Alone => false,
        // This script's servers cannot issue tokens, so the harness cannot log in to compare the
        // members' data.
        "auth/jwt_verify_only" => true,
        // Only the leader sees renewals, and only the leader can transfer leadership.
        "lease/list_follows_renewals" | "maintenance/move_leader" => role == Role::Follower,
        // etcd sorts the lease list by expiry time, but its followers do not know those times.
        "auth/jwt_leases"
        | "lease/grants_survive"
        | "lease/list"
        | "lease/vector_grants"
        | "rights/leases_and_watches" => role == Role::Follower && program == Program::Etcd,
        _ => SAME_EVERYWHERE.iter().any(|area| script.starts_with(area)),
    }
}
