//! Tests the scrub and the answers to damaged peers, on one node in this process.
//! `tests/robustness/repair` runs whole repairs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::records::KnownPeers;
use crate::cluster::consensus::tests::fixture::{put, until};
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::requests::{JoinRequest, MemberInfo, PeerRequest, PeerState};
use crate::cluster::peers::transfer::lending;
use crate::node::Node;
use crate::node::tests::{add_learner, config};
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmRequest, AlarmType};
use crate::state::machine::command::Origin;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::FORMAT_VERSION;

/// A sole voter whose store the tests ask for.
struct Source {
    node: Node,
    url: String,
    inquiry: PeerInquiry,
    dir: TempDir,
}

impl Source {
    async fn start(args: &str) -> Source {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("unix://{}/voter", dir.path().display());
        let args = format!("--listen-peer-urls={url} --unsafe-no-fsync {args}");
        let node = Node::start(config(dir.path(), &args)).await.unwrap();
        Source {
            node,
            url,
            inquiry: PeerInquiry::new(None, None),
            dir,
        }
    }

    /// Adds a learner that never starts, and returns its ids.
    async fn add_peer(&self) -> Identity {
        let url = format!("unix://{}/learner", self.dir.path().display());
        Identity {
            member_id: add_learner(&self.node, &url).await.id,
            ..Identity::load(&self.node.engine).unwrap().unwrap()
        }
    }

    /// Returns a file that only the scrub reads, as long as there is no peer to compare hashes with.
    async fn write_blob_file(&self) -> PathBuf {
        let large = put("key", vec![1; 5000]);
        let consensus = &self.node.consensus;
        consensus.propose(Origin::Anybody, large).await.unwrap();
        self.node.engine.flush().unwrap();

        let entries = fs::read_dir(self.node.engine.files_dir()).unwrap();
        let mut paths = entries.map(|entry| entry.unwrap().path());
        let blob = paths.find(|path| path.extension().is_some_and(|end| end == "blob"));
        blob.unwrap()
    }

    async fn fetch_as(&self, identity: Identity) -> Result<(), String> {
        let parent = self.dir.path().join("fetched");
        let fetched = lending::fetch(&self.inquiry, &self.url, identity, parent).await;
        fetched.map(drop)
    }

    async fn assert_keeps_its_store(&self, peer: Identity) {
        let state = self
            .inquiry
            .ask_json(&self.url, &PeerRequest::GetState)
            .await;
        assert!(matches!(state, Ok(PeerState::Member(report)) if report.is_damaged));

        let refusal = self.fetch_as(peer).await.unwrap_err();
        assert!(refusal.contains("this member is damaged too"), "{refusal}");
    }
}

fn flip_bit(path: &Path) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 10).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 10).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_damaged_from_the_scrubs_finding_until_its_files_read_well() {
    let source = Source::start("--stele-scrub-period=1s").await;
    let engine = &source.node.engine;
    let blob = source.write_blob_file().await;

    flip_bit(&blob);
    until("the mark", || engine.damage().is_some()).await;
    source.assert_keeps_its_store(source.add_peer().await).await;

    flip_bit(&blob);
    until("the end of the mark", || engine.damage().is_none()).await;
    source.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_id_and_a_later_peer_are_recorded() {
    let source = Source::start("").await;
    let markers = source.node.data_dir.markers();
    let known = || KnownPeers::read(&markers);
    let history_id = source.node.published.history_id();
    let has_history_id = |known: KnownPeers| known.history_id == history_id;
    until("the history id", || known().is_some_and(has_history_id)).await;

    source.add_peer().await;
    let has_peer = |known: KnownPeers| known.peers.len() == 1;
    until("the peer", || known().is_some_and(has_peer)).await;
    source.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_member_of_the_same_cluster_gets_the_store() {
    let source = Source::start("").await;
    let peer = source.add_peer().await;
    let stranger = Identity {
        member_id: !peer.member_id,
        ..peer
    };
    let foreigner = Identity {
        cluster_id: !peer.cluster_id,
        ..peer
    };

    for identity in [stranger, foreigner] {
        let refusal = source.fetch_as(identity).await.unwrap_err();
        assert!(refusal.contains("is not a peer"), "{refusal}");
    }
    source.fetch_as(peer).await.unwrap();
    source.node.stop().await;
}

/// The files of such a member have valid checksums, so no receiver would notice the wrong keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_corrupt_alarm_sends_no_store_and_admits_no_member() {
    let source = Source::start("").await;
    let peer = source.add_peer().await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: source.node.member_id,
        alarm: AlarmType::Corrupt.into(),
    };
    source.node.consensus.propose_first(alarm).await.unwrap();
    source.assert_keeps_its_store(peer).await;

    let join = PeerRequest::Join(JoinRequest {
        cluster_id: peer.cluster_id,
        member: MemberInfo {
            id: 8,
            name: "new".to_owned(),
            urls: Vec::new(),
            is_learner: false,
        },
        token: "etcd-cluster".to_owned(),
        data_format: FORMAT_VERSION,
    });
    let joined = source
        .inquiry
        .ask_json::<Vec<MemberInfo>>(&source.url, &join)
        .await;
    let refusal = joined.unwrap_err();
    assert!(refusal.contains("has a CORRUPT alarm"), "{refusal}");
    source.node.stop().await;
}
