//! Derives each component's settings from the [`Config`].

use std::net::IpAddr;

use crate::api::rpc;
use crate::cluster::chores::auto_compact;
use crate::cluster::consensus::{self};
use crate::cluster::peers::{PeerInquiry, transfer, transport};
use crate::cluster::space::Disks;
use crate::cluster::turns::Turns;
use crate::config::{AuthToken, AutoCompaction, Config};
use crate::formats::entries::{ClientTag, EntryDecoder};
use crate::formats::import;
use crate::net::tls::{CertificateFile, SelfMade};
use crate::state::auth::{Jwt, JwtError, token};
use crate::state::lease::Lessor;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::DataDir;
use crate::state::{storage, watch};

pub(super) fn storage(config: &Config) -> storage::Settings {
    storage::Settings {
        block_cache_bytes: config.memory.cache_bytes,
        large_value_bytes: config.large_value_bytes,
        ..storage::Settings::default()
    }
}

pub(super) fn import(config: &Config) -> import::ImportSettings {
    import::ImportSettings {
        wal_dir: config.wal_dir.clone(),
        keeps_etcd_files: config.keeps_etcd_files,
        storage: storage(config),
        decoder: decoder(config),
    }
}

pub(super) fn decoder(config: &Config) -> EntryDecoder {
    EntryDecoder {
        min_ttl_seconds: Lessor::min_ttl_with(config.election_timeout, config.heartbeat),
        max_learners: config.cluster.max_learners,
        bcrypt_cost: config.auth.bcrypt_cost,
    }
}

/// The watch hub's settings. A lower `--stele-cache-bytes` also shrinks its ring of recent events.
pub(super) fn watch(config: &Config) -> watch::HubSettings {
    /// The ratio of the default cache size to the default ring size.
    const RING_SHARE: usize = 16;
    let defaults = watch::HubSettings::default();
    watch::HubSettings {
        ring_bytes: defaults
            .ring_bytes
            .min(config.memory.cache_bytes / RING_SHARE),
        ..defaults
    }
}

pub(super) fn consensus(
    config: &Config,
    data_dir: &DataDir,
    identity: Identity,
) -> consensus::ConsensusSettings {
    consensus::ConsensusSettings {
        raft_dir: data_dir.wal_dir(config.wal_dir.as_deref()),
        member_id: identity.member_id,
        heartbeat: config.heartbeat,
        election_timeout: config.election_timeout,
        max_request_bytes: config.max_request_bytes,
        slow_apply: config.slow_apply,
        unsafe_no_fsync: config.unsafe_no_fsync,
        pre_vote: config.cluster.has_pre_vote,
        initial_election_tick_advance: config.cluster.advances_first_election,
        is_forced_new: config.cluster.is_forced_new,
        entries_per_flush: match config.cluster.snapshot_entries {
            0 | ETCD_SNAPSHOT_ENTRIES => consensus::ENTRIES_PER_FLUSH,
            entries => entries,
        },
        catch_up_entries: match config.cluster.catch_up_entries {
            ETCD_CATCH_UP_ENTRIES => None,
            entries => Some(entries),
        },
        decoder: decoder(config),
        applies_before_sync: config.applies_before_sync,
        memory_bytes: config.memory.total_bytes,
    }
}

pub(super) fn turns(config: &Config, identity: Identity) -> Option<Turns> {
    let prefixes = config.turn_prefixes.clone();
    if prefixes.is_empty() {
        return None;
    }
    let own_host = own_host(config, identity.member_id);
    Some(Turns::new(prefixes, config.heartbeat, own_host))
}

/// The tag of the clients on this member's host. Other members see such a client at the host's
/// address, so this member uses that address too, if it advertises one.
fn own_host(config: &Config, member_id: u64) -> ClientTag {
    for url in &config.advertise_client_urls {
        if let Some((host, _)) = url.host_and_port()
            && let Ok(address) = host.parse::<IpAddr>()
            && !address.is_loopback()
            && !address.is_unspecified()
        {
            return ClientTag::of_address(address);
        }
    }
    ClientTag::of_member(member_id)
}

/// etcd's defaults for trimming the raft log. They are low because etcd keeps entries in memory,
/// and in stele they would cause extra flushes. Many deployment manifests set them explicitly, so
/// we treat these exact values as unset and use our own defaults.
const ETCD_SNAPSHOT_ENTRIES: u64 = 10_000;
const ETCD_CATCH_UP_ENTRIES: u64 = 5_000;

pub(super) fn transport(config: &Config, identity: Identity) -> transport::TransportSettings {
    let peer_urls = config.initial.peer_urls.iter();
    transport::TransportSettings {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        peer_urls: peer_urls.map(ToString::to_string).collect(),
        election_timeout: config.election_timeout,
        tls: config.peer_tls.dial.clone(),
        local_address: config.peer_local_address,
    }
}

pub(super) fn inquiry(config: &Config) -> PeerInquiry {
    PeerInquiry::new(config.peer_tls.dial.as_ref(), config.peer_local_address)
}

pub(super) fn disks(config: &Config, data_dir: &DataDir) -> Disks {
    Disks {
        snap_dir: data_dir.snap_dir(),
        wal_dir: data_dir.wal_dir(config.wal_dir.as_deref()),
        reserve: config.disk_reserve,
    }
}

pub(super) fn transfer(data_dir: &DataDir, identity: Identity) -> transfer::TransferSettings {
    transfer::TransferSettings {
        outgoing_dir: data_dir.outgoing_dir(),
        incoming_dir: data_dir.incoming_dir(),
        member_id: identity.member_id,
    }
}

pub(super) fn rpc(config: &Config) -> rpc::RpcSettings {
    rpc::RpcSettings {
        max_request_bytes: config.max_request_bytes,
        max_txn_ops: config.max_txn_ops,
        max_inflight_bytes: config.memory.max_inflight_bytes,
        max_response_bytes: config.memory.max_response_bytes,
        progress_notify_interval: config.watch_progress_interval,
        checks_reconfiguration: config.cluster.checks_reconfiguration,
        max_learners: config.cluster.max_learners,
        slow_request: config.slow_request,
        traces: config.traces.clone(),
        memory_bytes: config.memory.total_bytes,
        faults: config.testing.faults.clone(),
        has_eager_progress: config.has_eager_progress,
        reports_health: config.reports_health,
    }
}

/// Reads the keys for signed tokens.
pub(super) fn tokens(config: &Config) -> Result<token::TokenKind, JwtError> {
    Ok(match &config.auth.token {
        AuthToken::None => token::TokenKind::Disabled,
        AuthToken::Simple => {
            token::TokenKind::Simple(token::SimpleTokens::new(config.auth.token_ttl))
        }
        AuthToken::Jwt(settings) => token::TokenKind::Signed(Jwt::open(settings)?),
    })
}

pub(super) fn auto_compaction(config: &Config) -> auto_compact::Mode {
    match config.auto_compaction {
        None => auto_compact::Mode::Off,
        Some(AutoCompaction::Periodic(period)) => auto_compact::Mode::Periodic(period),
        Some(AutoCompaction::Revision(count)) => auto_compact::Mode::Revision(count),
    }
}

/// The files whose expiry would break connections. Nobody verifies those of `--auto-tls`.
pub(super) fn certificate_files(config: &Config) -> Vec<CertificateFile> {
    let client = config.tls.as_ref();
    let peer = config.peer_tls.listen.as_ref();
    let [own, peer_own] = [client, peer].map(|tls| Some(&tls?.cert_file));
    let [ca, peer_ca] = [client, peer].map(|tls| Some(&tls?.client_auth.as_ref()?.ca_file));
    let dial = config.peer_tls.dial_in_use();
    let dialing = dial.and_then(|tls| Some(&tls.key_pair.as_ref()?.cert_file));
    let files = [
        ("cert-file", own),
        ("trusted-ca-file", ca),
        ("peer-cert-file", peer_own),
        (
            "peer-client-cert-file",
            dialing.filter(|_| dialing != peer_own),
        ),
        ("peer-trusted-ca-file", peer_ca),
    ];
    let self_made = [&config.self_made.client, &config.self_made.peer];
    let self_made: Vec<_> = self_made
        .into_iter()
        .flatten()
        .map(SelfMade::cert_file)
        .collect();
    let watched = files.into_iter().filter_map(|(option, path)| {
        let path = path.filter(|path| !self_made.contains(path))?;
        Some(CertificateFile::new(option, path.clone()))
    });
    watched.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;
    use crate::state::storage::data_dir::open_data_dir;

    fn of(args: &str) -> consensus::ConsensusSettings {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = open_data_dir(&dir.path().join("data")).unwrap();
        let identity = Identity {
            cluster_id: 1,
            member_id: 2,
        };
        consensus(&config(args), &data_dir, identity)
    }

    #[test]
    fn elections_and_the_log_follow_the_options() {
        let settings = of("");
        assert!(settings.pre_vote && settings.initial_election_tick_advance);
        assert_eq!(settings.entries_per_flush, consensus::ENTRIES_PER_FLUSH);
        assert_eq!(settings.catch_up_entries, None);
        let settings = of("--pre-vote=false --initial-election-tick-advance=false \
                           --snapshot-count=50 --snapshot-catchup-entries=0");
        assert!(!settings.pre_vote && !settings.initial_election_tick_advance);
        assert_eq!(settings.entries_per_flush, 50);
        assert_eq!(settings.catch_up_entries, Some(0));
    }

    #[test]
    fn local_clients_take_turns_as_the_advertised_address_or_else_as_the_member() {
        let host = |urls| own_host(&config(&format!("--advertise-client-urls={urls}")), 2);
        let address = ClientTag::of_address("10.0.0.1".parse().unwrap());
        assert_eq!(host("http://127.0.0.1:2379,http://10.0.0.1:2379"), address);
        for urls in ["http://[::1]:2379", "http://0.0.0.0:2379", "http://a:2379"] {
            assert_eq!(host(urls), ClientTag::of_member(2));
        }
    }

    #[test]
    fn the_ring_shrinks_with_the_caches_and_grows_no_further() {
        let default = watch::HubSettings::default().ring_bytes;
        let ring_bytes = |args| watch(&config(args)).ring_bytes;
        assert_eq!(ring_bytes(""), default);
        assert_eq!(ring_bytes("--stele-cache-bytes=1000000000"), default);
        assert_eq!(ring_bytes("--stele-cache-bytes=1600000"), 100_000);
    }
}
