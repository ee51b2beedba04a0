//! Sends etcd a snapshot in place of entries that it would apply differently.
//!
//! While a member is stopped and converted for etcd, the others still count it as running stele,
//! and may propose such entries. A snapshot has only their results. If it has quotas, the leader
//! does not send it, and logs that they must be removed.
//!
//! No snapshot contains an uncommitted entry, and the commit may need this very peer. An entry that
//! is rarely a problem therefore passes until it is committed. Any other waits for the commit.
//!
//! etcd also gets no heartbeat response of a member whose disk is late. It would not understand
//! that mark, and could go on leading without a majority that writes. Its own members are silent too
//! while they wait for their disks.

use raft::eraftpb::{Message, MessageType};

use crate::formats::entries::{EtcdHazard, etcd_hazard};

/// What happens to a message that etcd must not get.
#[derive(Debug, PartialEq)]
pub(in crate::cluster::peers::transport) enum Withheld {
    /// It is dropped, because the entry with this index is not committed yet.
    Uncommitted(u64),
    /// raft gets this response in etcd's name: a request for a snapshot.
    Answered(Message),
    /// It is dropped, because it reports a late disk.
    LateDisk,
}

/// `None` if etcd may get the message.
pub(in crate::cluster::peers::transport) fn withhold(message: &Message) -> Option<Withheld> {
    if message.msg_type == MessageType::MsgHeartbeatResponse && message.reject {
        return Some(Withheld::LateDisk);
    }
    if message.msg_type != MessageType::MsgAppend {
        return None;
    }
    let withheld = message
        .entries
        .iter()
        .find(|entry| match etcd_hazard(entry) {
            Some(EtcdHazard::Likely) => true,
            Some(EtcdHazard::Rare) => entry.index <= message.commit,
            None => false,
        })?;
    if withheld.index > message.commit {
        return Some(Withheld::Uncommitted(withheld.index));
    }
    Some(Withheld::Answered(Message {
        msg_type: MessageType::MsgAppendResponse,
        from: message.to,
        to: message.from,
        term: message.term,
        index: message.index,
        reject: true,
        request_snapshot: withheld.index,
        ..Message::default()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::entries::encode;
    use crate::formats::wal::Entry;
    use crate::proto::etcdserverpb::request_op::Request as Op;
    use crate::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
    use crate::state::machine::command::{AuthChange, AuthChangeKind, Body, Header};

    /// What happens to the entry with index 5, first before its commit and then after it.
    fn outcomes(header: Header, body: Body, members: Option<Vec<u64>>) -> [&'static str; 2] {
        let entry = Entry {
            index: 5,
            ..encode(header, body, || members)
        };
        [4, 5].map(|commit| {
            let append = Message {
                msg_type: MessageType::MsgAppend,
                entries: vec![entry.clone()].into(),
                commit,
                ..Message::default()
            };
            match withhold(&append) {
                None => "sent",
                Some(Withheld::Uncommitted(_) | Withheld::LateDisk) => "dropped",
                Some(Withheld::Answered(_)) => "snapshot",
            }
        })
    }

    #[test]
    fn etcd_hears_nothing_of_a_member_whose_disk_is_late() {
        let response = |reject| Message {
            msg_type: MessageType::MsgHeartbeatResponse,
            reject,
            ..Message::default()
        };
        assert_eq!(withhold(&response(false)), None);
        assert_eq!(withhold(&response(true)), Some(Withheld::LateDisk));
    }

    #[test]
    fn a_snapshot_is_requested_only_for_a_committed_entry() {
        const SAFE: [&str; 2] = ["sent", "sent"];
        const RARE: [&str; 2] = ["sent", "snapshot"];
        const LIKELY: [&str; 2] = ["dropped", "snapshot"];
        let plain = Header {
            id: 1,
            ..Header::default()
        };
        let marked = Header {
            is_refused_beside_etcd: true,
            ..plain.clone()
        };
        let beside_etcd = Header {
            is_beside_etcd: true,
            ..plain.clone()
        };
        let txn = |revision| {
            let range = RangeRequest {
                revision,
                ..RangeRequest::default()
            };
            let success = vec![RequestOp {
                request: Some(Op::RequestRange(range)),
            }];
            Body::Txn(TxnRequest {
                success,
                ..TxnRequest::default()
            })
        };
        let change = Some(AuthChangeKind::RoleGrantPermission(Default::default()));
        let grant = Body::AuthChange(AuthChange { change });
        let quota = Body::QuotaSet(Default::default());
        for (header, body, members, expected) in [
            (&plain, txn(2), None, SAFE),
            (&marked, txn(2), None, LIKELY),
            (&marked, txn(0), None, RARE),
            (&plain, grant.clone(), Some(vec![1]), RARE),
            (&plain, grant.clone(), None, RARE),
            (&beside_etcd, grant, None, SAFE),
            (&plain, quota.clone(), Some(vec![1]), LIKELY),
            (&plain, quota, None, SAFE),
        ] {
            let found = outcomes(header.clone(), body.clone(), members);
            assert_eq!(found, expected, "{header:?} {body:?}");
        }
    }
}
