//! Decides whether etcd can continue with a member's state and log.

use thiserror::Error;

use crate::formats::entries::{EntryDecoder, EntryError, EtcdReplay};
use crate::formats::wal::Entry;
use crate::proto::space::WriteRate;
use crate::state::machine::Contents;
use crate::state::machine::version::ETCD_FORMAT;

const RESTART: &str = "start stele on the directory, let it catch up, stop it, and convert again";

/// Why etcd cannot take over this member. Each text names the remedy.
#[derive(Debug, Error)]
pub(crate) enum Unfit {
    #[error(
        "this member has not finished joining its cluster; let it catch up first, or delete its \
         data and start etcd with --initial-cluster-state=existing"
    )]
    Joining,
    #[error(
        "member {0:x} was removed from its cluster; to get its data into etcd, start it with \
         --force-new-cluster first"
    )]
    Removed(u64),
    #[error(
        "this member's data was found wrong, or differs from that of the other members; remove \
         it from the cluster, delete its data and add etcd as a new member"
    )]
    Diverged,
    #[error("its raft log has lost writes; remove this member, and add etcd in its place")]
    Forgot,
    #[error("it was restored and has no raft log of its own yet; start the server on it first")]
    JustRestored,
    #[error(
        "etcd cannot enforce quotas on prefixes, and there is one on {0:?}; start stele, remove \
         all of them (`stele quota list`, `stele quota remove`), stop it, and convert again"
    )]
    Quota(String),
    #[error(
        "an earlier release of stele has written this state, and etcd cannot read its entries; \
         run this release on all members first"
    )]
    FirstFormat,
    #[error(
        "the cluster version is {0}.{1}, which is too high for etcd {0}.{2}; convert for etcd \
         {0}.{1}, and then use `etcdctl downgrade` to go further back"
    )]
    TooOld(u32, u32, u32),
    #[error(
        "the cluster version is {0}.{1}, and etcd supports no upgrade from there to {0}.{2} in one \
         step; convert for etcd {0}.{1}, and then upgrade etcd"
    )]
    TooNew(u32, u32, u32),
    #[error(
        "entry {0} of the log is not applied yet, and etcd would apply it differently; {RESTART}"
    )]
    Entry(u64),
    #[error("entry {0} of the log cannot be read: {1}")]
    Unreadable(u64, EntryError),
}

/// `release` is the etcd that will run on the directory, if the operator has named it.
pub(super) fn check_state(
    member_id: u64,
    state: &Contents,
    release: Option<(u32, u32)>,
) -> Result<(), Unfit> {
    if state.removed.contains(&member_id) {
        return Err(Unfit::Removed(member_id));
    }
    if state.applied.index == 0 || state.members.iter().all(|member| member.id != member_id) {
        return Err(Unfit::Joining);
    }
    if let Some(quota) = state.quotas.first() {
        let prefix = WriteRate::from_stored(quota).map_or(quota.prefix.clone(), |it| it.prefix);
        return Err(Unfit::Quota(String::from_utf8_lossy(&prefix).into()));
    }
    let Some(version) = state.version else {
        return Ok(());
    };
    if version.commands < ETCD_FORMAT {
        return Err(Unfit::FirstFormat);
    }
    check_release(version.release(), release)
}

fn check_release((major, minor): (u32, u32), release: Option<(u32, u32)>) -> Result<(), Unfit> {
    match release {
        Some((_, named)) if named < minor => Err(Unfit::TooOld(major, minor, named)),
        Some((_, named)) if named > minor + 1 => Err(Unfit::TooNew(major, minor, named)),
        _ => Ok(()),
    }
}

/// Checks that etcd applies the `entries` after `state` as stele would.
pub(super) fn check_entries(state: &Contents, entries: &[Entry]) -> Result<(), Unfit> {
    let mut replay = EtcdReplay::after(state);
    for entry in entries {
        let command = EntryDecoder::default().command(entry);
        let command = command.map_err(|problem| Unfit::Unreadable(entry.index, problem))?;
        if let Some((header, body)) = command.and_then(|command| command.header.zip(command.body))
            && replay.differs(entry, &header, &body)
        {
            return Err(Unfit::Entry(entry.index));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::earlier::tests::first_format_entry;
    use crate::formats::entries::encode;
    use crate::proto::authpb::Permission;
    use crate::proto::etcdserverpb::request_op::Request as Op;
    use crate::proto::etcdserverpb::{
        AuthRoleGrantPermissionRequest, DeleteRangeRequest, Member, PutRequest, RequestOp,
        TxnRequest,
    };
    use crate::state::auth::table::Accounts;
    use crate::state::machine::command::{
        AuthChange, AuthChangeKind, Body, Header, MemberChange, Version,
    };

    fn state(minor: u32) -> Contents {
        Contents {
            applied: (9, 3).into(),
            members: vec![Member {
                id: 1,
                ..Member::default()
            }],
            conf: crate::state::machine::Conf::default(),
            removed: vec![2],
            forced_term: 2,
            alarms: Vec::new(),
            leases: Vec::new(),
            accounts: Accounts {
                is_enabled: false,
                revision: 1,
                users: Vec::new(),
                roles: Vec::new(),
            },
            quotas: Vec::new(),
            version: Some(Version {
                minor,
                ..Version::OWN
            }),
            downgrade: None,
        }
    }

    #[test]
    fn only_a_current_member_is_converted_and_only_for_a_near_release() {
        let check = |id, cluster, named| check_state(id, &state(cluster), Some((3, named)));
        assert!(check(1, 5, 5).is_ok() && check(1, 5, 6).is_ok());
        assert!(matches!(check(1, 5, 7), Err(Unfit::TooNew(3, 5, 7))));
        assert!(matches!(check(1, 7, 6), Err(Unfit::TooOld(3, 7, 6))));
        assert!(matches!(check(2, 7, 7), Err(Unfit::Removed(2))));
        assert!(matches!(check(3, 7, 7), Err(Unfit::Joining)));
        let mut earlier = state(7);
        earlier.version = Some(Version {
            commands: 4,
            ..Version::OWN
        });
        assert!(matches!(
            check_state(1, &earlier, None),
            Err(Unfit::FirstFormat)
        ));
    }

    #[test]
    fn entries_that_etcd_would_apply_differently_are_refused() {
        let header = || Header {
            id: 7,
            ..Header::default()
        };
        let entry = |term, body| Entry {
            term,
            ..encode(header(), body, || Some(vec![1]))
        };
        let grant = |end: &'static str| {
            let perm = Permission {
                key: "a".into(),
                range_end: end.into(),
                ..Permission::default()
            };
            let request = AuthRoleGrantPermissionRequest {
                name: "role".into(),
                perm: Some(perm),
            };
            let change = Some(AuthChangeKind::RoleGrantPermission(request));
            entry(3, Body::AuthChange(AuthChange { change }))
        };
        let put = || Body::Put(PutRequest::default());
        let op = |request| RequestOp {
            request: Some(request),
        };
        let key = || "k".into();
        let delete = Op::RequestDeleteRange(DeleteRangeRequest {
            key: key(),
            ..Default::default()
        });
        let keep = Op::RequestPut(PutRequest {
            key: key(),
            ignore_value: true,
            ..Default::default()
        });
        let crashing = TxnRequest {
            success: vec![op(delete), op(keep)],
            ..Default::default()
        };
        let member_change = |term| entry(term, Body::MemberChange(MemberChange::default()));
        for (entries, is_fit) in [
            (vec![entry(3, put()), Entry::default()], true),
            (vec![first_format_entry("put")], false),
            (vec![first_format_entry("imported auth enable")], false),
            (vec![entry(3, Body::QuotaSet(Default::default()))], false),
            (vec![grant("b"), grant("b")], true),
            (vec![grant("b"), grant("c")], false),
            (vec![entry(3, Body::Txn(crashing))], false),
            (vec![member_change(3)], true),
            (vec![member_change(2)], false),
        ] {
            assert_eq!(
                check_entries(&state(7), &entries).is_ok(),
                is_fit,
                "{entries:?}"
            );
        }
    }
}
