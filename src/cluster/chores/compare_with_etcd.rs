//! Checks that this member has the same keys and auth revision as the members that run etcd.
//!
//! In a mixed cluster, etcd and stele apply the same entries, so a bug in either could make their
//! data diverge. etcd's data counts as correct, because the cluster ran etcd first. A stele member
//! whose data differs must stop before it votes for more writes or sends its state to others.
//!
//! The member keeps running, and only logs the difference, if its data matches at least one voter
//! that runs etcd or a majority of all voters. Without this exception, one damaged etcd member
//! could stop the whole cluster.
//!
//! The keys are compared by hash. The auth revision comes from the entries that etcd proposes; see
//! [`EtcdAuth`]. It counts as a difference only for a member that issues simple tokens. For other
//! members it is only logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use thiserror::Error;
use tracing::{error, info, warn};

use super::hashes::{Subject, ask_others, own_hash};
use super::next_round;
use crate::cluster::consensus::Consensus;
use crate::state::machine::EtcdAuth;
use crate::state::machine::release::HASHES_EMPTY_STORE;

/// The pause before the first comparison. Also used after a comparison that was inconclusive or
/// found this member's data to be wrong.
const SHORT_PAUSE: Duration = Duration::from_secs(2);

/// The pause after a comparison that confirmed this member's data.
const LONG_PAUSE: Duration = Duration::from_secs(60);

/// The pause is at least this many times as long as the last comparison took. A comparison reads
/// all keys on every member, so a fixed pause would keep a large store busy most of the time.
const PAUSE_FACTOR: u32 = 30;

/// How long the other members get to apply the revision that this member has hashed.
const LAG: Duration = Duration::from_millis(200);

/// This member's data differs from that of the members that run etcd.
#[derive(Debug, Error)]
pub(crate) enum Divergence {
    #[error(
        "at revision {revision} this member's keys differ from those of etcd (member \
         {etcd_member:x}); known causes are bugs of etcd: its compaction loses a key that one \
         transaction has deleted and put again, 3.5 checks no permissions during an alarm, and \
         early patch releases apply some requests differently (see the warning in the log)"
    )]
    Keys { revision: i64, etcd_member: u64 },
    #[error(
        "this member's users and roles differ from those of etcd (member {etcd_member:x}), whose \
         auth revision is higher by {revisions}"
    )]
    Auth { revisions: u64, etcd_member: u64 },
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// No voter that runs etcd gave a comparable hash.
    Unknown,
    Equal,
    /// This member's data is confirmed, and the given member differs.
    OtherDiffers(u64),
    DiffersFrom(u64),
}

/// Runs until this member's data differs from etcd's in two comparisons in a row. Returns `None` if
/// consensus stops first.
pub(crate) async fn run(consensus: Consensus, subject: Subject) -> Option<Divergence> {
    let (mut pause, mut last) = (SHORT_PAUSE, Verdict::Unknown);
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = consensus.stopped() => return None,
        }
        while !subject.is_beside_etcd() {
            if !next_round(&consensus, SHORT_PAUSE).await {
                return None;
            }
        }

        pause = SHORT_PAUSE;
        if consensus.read_barrier().await.is_err() {
            continue;
        }
        let began = Instant::now();
        let (revision, verdict) = compare(&subject).await;
        let rest = PAUSE_FACTOR * began.elapsed().saturating_sub(LAG);
        match (&verdict, &last) {
            (Verdict::Unknown, _) => {
                pause = rest.max(SHORT_PAUSE);
                continue;
            }
            (&Verdict::DiffersFrom(etcd_member), Verdict::DiffersFrom(_)) => {
                return Some(
                    match proven_lead(subject.published.etcd_auth(etcd_member)) {
                        0 => Divergence::Keys {
                            revision,
                            etcd_member,
                        },
                        revisions => Divergence::Auth {
                            revisions,
                            etcd_member,
                        },
                    },
                );
            }
            (Verdict::DiffersFrom(_), _) => {}
            (Verdict::OtherDiffers(id), _) => {
                error!(
                    member = format!("{id:x}"),
                    revision,
                    "data inconsistency: the member's hash differs from the other members' \
                         hashes"
                );
                pause = rest.max(LONG_PAUSE);
            }
            (Verdict::Equal, _) => {
                if last != Verdict::Equal {
                    info!(revision, "this member has the same keys as etcd");
                }
                pause = rest.max(LONG_PAUSE);
            }
        }
        last = verdict;
    }
}

/// Returns the revision that was compared, and the result.
async fn compare(subject: &Subject) -> (i64, Verdict) {
    let was_empty = subject.store.keys_total() == 0;
    let own = match own_hash(&subject.store).await {
        Ok(found) => found,
        Err(error) => {
            warn!(%error, "failed to hash the keys for the comparison with etcd");
            return (0, Verdict::Unknown);
        }
    };
    let is_empty = was_empty || subject.store.keys_total() == 0;
    tokio::time::sleep(LAG).await;
    let mut answers = ask_others(subject, own).await;
    let (revision, own) = (own.at, own.answer);
    answers.retain(|_, answer| answer.compact_revision == own.compact_revision);
    if is_empty && own.compact_revision > 0 {
        answers.retain(|&id, answer| {
            let release = subject.peers.release_of(id);
            answer.hash == own.hash || release.is_none_or(|release| release >= HASHES_EMPTY_STORE)
        });
    }
    let mut is_equal: BTreeMap<u64, bool> = answers
        .iter()
        .map(|(id, answer)| (*id, answer.hash == own.hash))
        .collect();
    for id in subject
        .others()
        .filter(|id| subject.peers.etcd_link(*id).is_some())
    {
        let auth = subject.published.etcd_auth(id);
        if auth.revisions_ahead > 0 {
            warn!(
                member = format!("{id:x}"),
                revisions = auth.revisions_ahead,
                "etcd has used a higher auth revision than this member has; compare the users and \
                 roles with `stele check cluster`"
            );
        }
        // A member without a comparable hash stays unknown. Otherwise a compaction could hide the
        // members that confirm this one.
        if proven_lead(auth) > 0 {
            is_equal.entry(id).and_modify(|is_equal| *is_equal = false);
        }
    }
    is_equal.insert(subject.member_id, true);
    let members = subject.published.members();
    let voters = members
        .iter()
        .filter(|member| !member.is_learner)
        .map(|member| Voter {
            id: member.id,
            is_etcd: subject.peers.etcd_link(member.id).is_some(),
            is_equal: is_equal.get(&member.id).copied(),
        });
    (revision, judge(&voters.collect::<Vec<_>>()))
}

/// By how much an etcd member's auth revision is certainly higher than this member's.
fn proven_lead(auth: EtcdAuth) -> u64 {
    match auth.has_simple_tokens {
        true => auth.revisions_ahead,
        false => 0,
    }
}

struct Voter {
    id: u64,
    is_etcd: bool,
    /// Whether its data equals this member's. `None` if it gave no comparable hash.
    is_equal: Option<bool>,
}

fn judge(voters: &[Voter]) -> Verdict {
    let of_etcd = |is_equal| {
        voters
            .iter()
            .find(|each| each.is_etcd && each.is_equal == Some(is_equal))
    };
    let equal = voters
        .iter()
        .filter(|each| each.is_equal == Some(true))
        .count();
    match (of_etcd(true), of_etcd(false)) {
        (None, None) => Verdict::Unknown,
        (Some(_), None) => Verdict::Equal,
        (None, Some(other)) if equal <= voters.len() / 2 => Verdict::DiffersFrom(other.id),
        (_, Some(other)) => Verdict::OtherDiffers(other.id),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::routing::get;
    use tokio::runtime::Handle;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::cluster::consensus::tests::fixture::{bootstrap, open_engine, until};
    use crate::cluster::consensus::{NoSnapshots, Peer, Transport as _, inbox};
    use crate::cluster::peers::PeerTransport;
    use crate::cluster::peers::transport::TransportSettings;
    use crate::net::listener::{self, Listener, PortServices, PortSettings, SocketOptions};
    use crate::state::machine::Machine;
    use crate::state::machine::members::Start;
    use crate::state::mvcc::Store;

    /// So long that a busy machine breaks no connection.
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

    /// `voters` has one character per voter: `E` for etcd and `S` for stele. Lower case means that
    /// the voter's hash differs from ours. `?` is an etcd voter that did not respond.
    fn verdict(voters: &str) -> Verdict {
        let voter = |(id, letter): (u64, char)| Voter {
            id,
            is_etcd: "Ee?".contains(letter),
            is_equal: (letter != '?').then(|| letter.is_uppercase()),
        };
        judge(&(1..).zip(voters.chars()).map(voter).collect::<Vec<_>>())
    }

    #[test]
    fn a_member_leaves_unless_an_etcd_or_a_majority_confirms_it() {
        assert_eq!(verdict("EEE"), Verdict::Equal);
        assert_eq!(verdict("S??"), Verdict::Unknown);
        assert_eq!(verdict("eee"), Verdict::DiffersFrom(1));
        assert_eq!(verdict("S?e"), Verdict::DiffersFrom(3));
        assert_eq!(verdict("Sse"), Verdict::DiffersFrom(3));
        assert_eq!(verdict("SEe"), Verdict::OtherDiffers(3));
        assert_eq!(verdict("SSe"), Verdict::OtherDiffers(3));
    }

    #[tokio::test]
    async fn another_hash_of_an_emptied_store_counts_from_etcd_3_5_16_on() {
        assert_eq!(compare_emptied_store("3.5.15").await, Verdict::Unknown);
        assert_eq!(
            compare_emptied_store("3.5.16").await,
            Verdict::DiffersFrom(2)
        );
    }

    /// Compares a compacted store without keys with member 2, which runs this release of etcd.
    async fn compare_emptied_store(release: &'static str) -> Verdict {
        let dir = bootstrap(1, 2, Start::NewCluster);
        let engine = open_engine(dir.path());
        let (_, mut writer) = Store::open(engine.clone()).unwrap();
        writer.compact(1).unwrap();
        writer.commit(2, 1).unwrap();
        let (machine, store) = Machine::open(engine).unwrap();

        let settings = TransportSettings {
            cluster_id: 7,
            member_id: 1,
            peer_urls: Vec::new(),
            election_timeout: ELECTION_TIMEOUT,
            tls: None,
            local_address: None,
        };
        let (inbox, _events) = inbox();
        let mut transport =
            PeerTransport::new(settings, inbox, Box::new(NoSnapshots), Handle::current());
        let urls = vec![etcd_with_another_hash(release)];
        transport.set_peers(&[Peer { id: 2, urls }], &[]);

        let subject = Subject {
            store,
            peers: transport.peers(),
            published: machine.published(),
            member_id: 1,
        };
        until("a connection to etcd", || subject.is_beside_etcd()).await;
        let (_, verdict) = compare(&subject).await;
        verdict
    }

    /// Starts a mock of etcd's peer port, and returns its URL.
    fn etcd_with_another_hash(release: &'static str) -> String {
        let probe = async || r#"{"OK":true,"Now":"2026-01-01T00:00:00Z"}"#;
        let no_stream = async move || (StatusCode::NOT_FOUND, [("x-server-version", release)]);
        let hash = async || r#"{"header":{"revision":1},"hash":1,"compact_revision":1}"#;
        let members = async || ([("x-etcd-cluster-id", "7")], "[]");
        let routes = axum::Router::new()
            .route("/members", get(members))
            .route("/raft/probing", get(probe))
            .route("/raft/stream/{kind}/{id}", get(no_stream))
            .route("/members/hashkv", get(hash));

        let any_port = "http://127.0.0.1:0".parse().unwrap();
        let socket = Listener::bind(&any_port, &SocketOptions::default()).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        tokio::spawn(listener::serve(
            vec![socket],
            PortServices::from_router(routes),
            None,
            PortSettings::for_peers(ELECTION_TIMEOUT),
            CancellationToken::new(),
        ));
        url
    }
}
