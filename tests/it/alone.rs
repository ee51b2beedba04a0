//! Lists the scripts whose output may differ in a cluster, with the reasons.
//! `scripts_against_a_cluster_of_etcd` checks the list against real etcd.

use crate::member::Program;
use crate::server::{Kind, Role};

/// These differ on any follower.
const AT_A_FOLLOWER: [(&str, &str); 2] = [
    (
        "lease/list_follows_renewals",
        "renewals are the leader's, so the list of a follower does not follow them",
    ),
    ("maintenance/move_leader", "only the leader can hand over"),
];

/// These differ on etcd's followers, but not on ours.
const AT_A_FOLLOWER_OF_ETCD: [(&str, &str); 3] = [
    ("lease/grants_survive", NO_ORDER),
    ("lease/list", NO_ORDER),
    ("lease/vector_grants", NO_ORDER),
];

/// After these, the members' data cannot be compared.
const IN_A_CLUSTER: [(&str, &str); 1] = [(
    "auth/jwt_verify_only",
    "no server of this script lets anybody log in",
)];

const NO_ORDER: &str = "etcd sorts leases by their end, which its followers do not know";

pub(crate) fn is_exempt(script: &str, kind: &Kind) -> bool {
    let is_named = |table: &[(&str, &str)]| table.iter().any(|(name, _)| *name == script);
    if kind.role != Role::Alone && is_named(&IN_A_CLUSTER) {
        return true;
    }
    kind.role == Role::Follower
        && (is_named(&AT_A_FOLLOWER)
            || matches!(kind.program, Program::Etcd(_)) && is_named(&AT_A_FOLLOWER_OF_ETCD))
}
