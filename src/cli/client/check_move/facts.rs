//! What `check move` has found out. An `Err` says why a fact could not be determined.

#[derive(Debug, Clone)]
pub(super) struct MoveFacts {
    pub(super) cluster: ClusterFacts,
    /// The members on this machine.
    pub(super) local: Result<Vec<LocalFacts>, String>,
}

#[derive(Debug, Clone)]
pub(super) struct ClusterFacts {
    pub(super) id: u64,
    pub(super) members: Vec<MemberFacts>,
    /// The active alarms, such as `NOSPACE`.
    pub(super) alarms: Result<Vec<String>, String>,
    pub(super) trial: Result<TrialImport, TrialFault>,
}

#[derive(Debug, Clone)]
pub(super) struct MemberFacts {
    pub(super) id: u64,
    /// The member's name, or its id if it has none.
    pub(super) name: String,
    pub(super) peer_urls: Vec<String>,
    /// Whether it votes, but neither answers this check nor is connected to a member that does.
    pub(super) is_missing_voter: bool,
    /// As the member reports it, such as `3.5.16`.
    pub(super) release: Result<String, String>,
    /// Its HashKV at the revision of the trial import.
    pub(super) hash: Result<u32, String>,
    /// `u64::MAX` if it has no quota.
    pub(super) quota_bytes: Result<u64, String>,
    pub(super) v2_api: Result<V2Api, String>,
    /// Whether auth is on, and the member has answered MemberList without a login.
    pub(super) has_open_member_list: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum V2Api {
    Off,
    WithoutKeys,
    WithKeys,
}

/// The result of importing one member's snapshot into a temporary directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct TrialImport {
    pub(super) revision: i64,
    pub(super) compacted_revision: i64,
    pub(super) hash: u32,
    /// The size that counts towards the quota.
    pub(super) counted_bytes: u64,
    /// The size of stele's files.
    pub(super) file_bytes: u64,
}

#[derive(Debug, Clone)]
pub(super) enum TrialFault {
    /// No snapshot could be downloaded, or the temporary directory failed.
    NotTried(String),
    /// stele does not accept the snapshot's content.
    Refused(String),
}

#[derive(Debug, Clone)]
pub(super) struct LocalFacts {
    /// The member's name, or a description of the given flags.
    pub(super) name: String,
    pub(super) options: OptionFacts,
    pub(super) disk: Result<DiskFacts, String>,
    pub(super) peers: Result<Vec<PeerFault>, String>,
}

/// Why a connection between a converted member and a peer would fail.
#[derive(Debug, Clone)]
pub(super) enum PeerFault {
    OwnCertificate(String),
    /// The member's CAs lack its own issuer, so its chain could not be tried. Its peers may have it.
    OwnIssuerUnknown,
    /// The member's host, which stele does not accept as a TLS server name.
    OwnHost(String),
    Dial {
        url: String,
        cause: String,
        /// False if the peer may be down, or the member may have another network than this check.
        is_certain: bool,
    },
}

#[derive(Debug, Clone)]
pub(super) enum OptionFacts {
    Accepted {
        /// The warnings that the server would log.
        notices: Vec<String>,
        /// `u64::MAX` if there is no quota.
        quota_bytes: u64,
    },
    Refused(String),
    Unknown(String),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct DiskFacts {
    pub(super) free_bytes: u64,
    /// The size of `member/snap/db`.
    pub(super) database_bytes: u64,
}
