//! The network between members, which may run stele or etcd.
//!
//! [`transport`] carries raft's messages and the calls between members. [`transfer`] carries
//! snapshots. Both implement traits of [`consensus`](crate::cluster::consensus), so raft's module
//! knows no protocol.

pub(crate) mod requests;
pub(crate) mod transfer;
pub(crate) mod transport;

pub(crate) use transport::{HashPace, HashReply};
pub(crate) use transport::{PeerCalls, PeerInquiry, PeerTransport, Peers, members_of};

/// Completes consensus's mock for tests in which no member needs a snapshot.
#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use raft::eraftpb::Message;

    use super::transport::{
        BodyReader, SnapshotOutbox, SnapshotParts, SnapshotReceiver, SnapshotReplies,
    };
    use crate::cluster::consensus::NoSnapshots;

    impl SnapshotOutbox for NoSnapshots {
        fn send(&mut self, message: Message) {
            panic!("unexpected snapshot for member {}", message.to);
        }
    }

    impl SnapshotReceiver for NoSnapshots {
        fn receive(&self, from: u64, _: SnapshotParts) -> SnapshotReplies {
            panic!("unexpected snapshot from member {from}");
        }

        fn receive_database(
            &self,
            message: Message,
            _: BodyReader,
        ) -> BoxFuture<'static, Result<(), tonic::Status>> {
            panic!("unexpected database from member {}", message.from);
        }
    }
}
