//! A member's directory, which a test fills, damages and inspects without a running node.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{CLUSTER_ID, member_id, urls};
use crate::cluster::peers::requests::MemberInfo;
use crate::config::Config;
use crate::node::opening::creation::{Destination, NewMember};
use crate::node::opening::decision::DiskState;
use crate::node::opening::directory;
use crate::node::opening::inspection::{Inspection, MemberFiles, inspect};
use crate::node::opening::loading::Opened;
use crate::node::repair::records::KnownPeers;
use crate::node::{StartError, StartMode};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::MarkerFile;

pub(super) struct Host {
    pub(super) config: Config,
    _root: TempDir,
}

impl Host {
    pub(super) fn new(args: &str) -> Host {
        let root = tempfile::tempdir().unwrap();
        Host {
            config: crate::node::tests::config(root.path(), args),
            _root: root,
        }
    }

    pub(super) fn inspect(&self) -> Result<Inspection, StartError> {
        let dir = directory::lock(&self.config)?;
        inspect(&self.config, &StartMode::Process, dir)
    }

    pub(super) fn disk_state(&self) -> DiskState {
        self.inspect().unwrap().files.state()
    }

    /// Opens data that must be sound.
    pub(super) fn open(&self) -> Opened {
        match self.inspect().unwrap().files {
            MemberFiles::Sound(opened) => opened,
            MemberFiles::Unusable(data) => panic!("{}", data.problem),
            MemberFiles::Untouched(_) | MemberFiles::Empty(_) => panic!("there is no data"),
        }
    }

    pub(super) fn destination(&self, inspection: Inspection) -> Option<Destination> {
        Destination::open(&self.config, &StartMode::Process, inspection).unwrap()
    }

    pub(super) fn create(&self, member: &NewMember) -> Opened {
        let destination = self.destination(self.inspect().unwrap()).unwrap();
        destination.create(&self.config, member, None).unwrap()
    }

    /// A path below the folder `member`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.config.data_dir.join("member").join(name)
    }

    pub(super) fn manifest(&self) -> PathBuf {
        let state = self.path("snap/state");
        let name = fs::read_to_string(state.join("CURRENT")).unwrap();
        state.join(name.trim_end())
    }

    pub(super) fn newest_table(&self) -> PathBuf {
        newest_file(&self.path("snap/state"), "sst")
    }

    pub(super) fn last_segment(&self) -> PathBuf {
        newest_file(&self.path("wal"), "wal")
    }
}

/// The member with the number `own`, in a new cluster of `size` voters.
pub(super) fn founder(own: usize, size: usize) -> NewMember {
    let member = |number| Member {
        id: member_id(number),
        peer_ur_ls: urls(number),
        ..Member::default()
    };
    NewMember {
        start: Start::NewCluster,
        identity: Identity {
            cluster_id: CLUSTER_ID,
            member_id: member_id(own),
        },
        members: (0..size).map(member).collect(),
    }
}

/// Records a member list in which the member of `opened` is the first of `size` voters.
pub(super) fn record_peers(opened: &Opened, size: usize) {
    record(opened, &founder(0, size).members[1..]);
}

/// Records a member list in which the only peer is a learner.
pub(super) fn record_learner(opened: &Opened) {
    let mut learner = founder(0, 2).members.remove(1);
    learner.is_learner = true;
    record(opened, &[learner]);
}

fn record(opened: &Opened, peers: &[Member]) {
    let known = KnownPeers {
        cluster_id: CLUSTER_ID,
        member_id: opened.identity.member_id,
        peers: peers.iter().map(MemberInfo::from).collect(),
        history_id: opened.machine.published().history_id(),
    };
    let text = serde_json::to_string(&known).unwrap();
    let markers = opened.data_dir.markers();
    markers.write(MarkerFile::Peers, &text).unwrap();
}

fn newest_file(dir: &Path, extension: &str) -> PathBuf {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let matching = paths.filter(|path| path.extension().is_some_and(|end| end == extension));
    matching.max().unwrap()
}
