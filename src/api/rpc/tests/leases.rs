//! Keep-alives and remaining times, at moments that a script cannot choose.

use std::sync::OnceLock;

use super::*;
use crate::api::rpc::services::APPLY_PATIENCE;
use crate::state::lease::lessor::Renewal;

/// LEA-23.
#[tokio::test(flavor = "multi_thread")]
async fn a_keep_alive_waits_for_a_leader_and_then_ends_the_stream() {
    let fixture = Fixture::new(&[member(1, false), member(2, false)]);
    let began = Instant::now();
    assert_refused(fixture.keep_alive(7).await, status::NO_LEADER);
    assert!(began.elapsed() >= Duration::from_secs(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_clears_the_checkpoint_before_it_is_answered() {
    let fixture = Fixture::alone();
    fixture.grant(7, 3600).await;
    assert_eq!(fixture.keep_alive(7).await.unwrap(), 3600);
    assert_eq!(fixture.keep_alive(8).await.unwrap(), 0);

    let later = Instant::now() + Duration::from_secs(400);
    let due = fixture.lessor.due_checkpoints(later, 10);
    assert_eq!(due.remaining.len(), 1);
    let (id, remaining_seconds) = due.remaining[0];
    let checkpoint = command::LeaseCheckpoints {
        checkpoints: vec![command::LeaseCheckpoint {
            id,
            remaining_seconds,
        }],
        term: fixture.consensus.status().term,
        sequence: due.sequence,
    };
    let consensus = &fixture.consensus;
    let propose = || consensus.propose(Origin::Member, checkpoint.clone());
    let has_checkpoint = || match fixture.lessor.renew(7, Instant::now()) {
        Renewal::Renewed { has_checkpoint, .. } => has_checkpoint,
        _ => panic!("the lease is gone"),
    };
    propose().await.unwrap();
    assert!(has_checkpoint());
    assert_eq!(fixture.keep_alive(7).await.unwrap(), 3600);
    // The response waits only for the commit. A later command is applied after the clearing.
    fixture.grant(9, 60).await;
    assert!(!has_checkpoint());
    // A checkpoint that was measured before the renewal has no effect.
    propose().await.unwrap();
    assert!(!has_checkpoint());
}

/// The lease has expired by the leader's clock, but is not revoked yet (LEA-19).
#[tokio::test(flavor = "multi_thread")]
async fn a_late_keep_alive_is_answered_when_the_lease_is_gone() {
    let fixture = Fixture::alone();
    fixture.grant(7, 1).await;
    // Make the lessor the leader before the sleep, because doing so restarts every lease's TTL.
    let now = Instant::now();
    fixture.lessor.lead(fixture.consensus.status().term, now);
    tokio::time::sleep(Duration::from_millis(1300)).await;
    let keep_alive = fixture.keep_alive(7);
    let term = fixture.consensus.status().term;
    let revoke = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        // A revocation from an earlier leader has no effect.
        for (term, is_applied) in [(term - 1, false), (term, true)] {
            let expiry = command::LeaseExpiry { id: 7, term };
            let outcome = fixture.consensus.propose(Origin::Member, expiry).await;
            assert_eq!(outcome.is_ok(), is_applied);
        }
    };
    let (ttl, ()) = tokio::join!(keep_alive, revoke);
    assert_eq!(ttl.unwrap(), 0);
}

/// LEA-25.
#[tokio::test(flavor = "multi_thread")]
async fn an_expired_lease_shows_its_keys_until_it_is_revoked() {
    let fixture = Fixture::alone();
    fixture.hold("held", 7, 1).await;
    let term = fixture.consensus.status().term;
    fixture.lessor.lead(term, Instant::now());
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let expired = fixture.time_to_live(7).await;
    assert!(expired.ttl <= 0, "{expired:?}");
    assert_eq!(expired.granted_ttl, 1);
    assert_eq!(expired.keys, [b"held".as_slice()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_gone_as_soon_as_a_read_misses_its_keys() {
    let fixture = Fixture::alone();
    fixture.hold("a", 7, 60).await;
    fixture.grant(8, 60).await;
    let stall = fixture.commits.lock().await;
    let mut lease = fixture.lease();
    let revoking =
        tokio::spawn(async move { lease.lease_revoke(LeaseRevokeRequest { id: 7 }).await });
    let mut kv = fixture.kv();
    while kv.range(serializable()).await.unwrap().get_ref().count > 0 {
        tokio::task::yield_now().await;
    }
    let listed = fixture.lease().lease_leases(LeaseLeasesRequest {}).await;
    assert_eq!(listed.unwrap().get_ref().leases, [LeaseStatus { id: 8 }]);
    assert_eq!(fixture.keep_alive(8).await.unwrap(), 60);
    let resume = async {
        // Leave time for a wrong answer.
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(stall);
    };
    let began = Instant::now();
    let (ttl, left, ()) = tokio::join!(fixture.keep_alive(7), fixture.time_to_live(7), resume);
    assert_eq!((left.ttl, left.granted_ttl), (-1, 0));
    // On a very busy machine, the keep-alive may stop waiting first.
    assert!(ttl.unwrap() == 0 || began.elapsed() >= APPLY_PATIENCE);
    revoking.await.unwrap().unwrap();
}

/// LEA-17, LEA-19.
#[tokio::test(flavor = "multi_thread")]
async fn keep_alives_behind_a_waiting_one_renew_their_leases_at_once() {
    let fixture = Fixture::alone();
    fixture.grant(7, 1).await;
    fixture.grant(8, 3000).await;
    let term = fixture.consensus.status().term;
    fixture.lessor.lead(term, Instant::now());
    tokio::time::sleep(Duration::from_millis(1100)).await;
    // A lease that is renewed now outlasts this instant.
    let old_end = Instant::now() + Duration::from_secs(2999);
    assert_eq!(fixture.lessor.remaining(8, old_end), None);
    let ids = [7].into_iter().chain(1000..1300).chain([8]);
    let requests = tokio_stream::iter(ids.clone().map(|id| LeaseKeepAliveRequest { id }));
    let mut lease = fixture.lease();
    let answering = tokio::spawn(async move {
        let mut responses = lease.lease_keep_alive(requests).await.unwrap().into_inner();
        let mut answers = Vec::new();
        while let Some(response) = responses.message().await.unwrap() {
            answers.push((response.id, response.ttl));
        }
        answers
    });
    while fixture.lessor.remaining(8, old_end).is_none() {
        assert!(!answering.is_finished(), "the stream has ended");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let expiry = command::LeaseExpiry { id: 7, term };
    fixture.consensus.propose_first(expiry).await.unwrap();
    let expected = ids.map(|id| (id, if id == 8 { 3000 } else { 0 }));
    assert_eq!(answering.await.unwrap(), Vec::from_iter(expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_was_held_back_does_not_report_an_outdated_ttl() {
    let fixture = Fixture::alone();
    fixture.grant(7, 1).await;
    let term = fixture.consensus.status().term;
    fixture.lessor.lead(term, Instant::now());
    tokio::time::sleep(Duration::from_millis(1100)).await;
    fixture.grant(8, 60).await;
    let old_end = Instant::now() + Duration::from_secs(60);
    let requests = tokio_stream::iter([7, 8].map(|id| LeaseKeepAliveRequest { id }));
    let answering = async {
        let responses = fixture.lease().lease_keep_alive(requests).await;
        let mut responses = responses.unwrap().into_inner();
        while responses.message().await.unwrap().is_some() {}
    };
    let revoking = async {
        // The response is held back only from the first renewal on.
        while fixture.lessor.remaining(8, old_end).is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (revoked_at, expiry) = (Instant::now(), command::LeaseExpiry { id: 7, term });
        fixture.consensus.propose_first(expiry).await.unwrap();
        revoked_at
    };
    let ((), revoked_at) = tokio::join!(answering, revoking);
    let promised = revoked_at + Duration::from_secs(60);
    assert!(fixture.lessor.remaining(8, promised).is_some());
}

/// The keep-alive's thread loses its core just after it has read the clock, and the lease's deadline
/// passes meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_not_both_renewed_and_reported_as_expired() {
    let fixture = Fixture::alone();
    fixture.grant(7, 600).await;
    let term = fixture.consensus.status().term;
    fixture.lessor.lead(term, Instant::now());
    let deadline = fixture.lessor.next_deadline().unwrap();

    let expiry = OnceLock::new();
    let clock = || {
        if expiry.get().is_none() {
            let lessor = Arc::clone(&fixture.lessor);
            let search = std::thread::spawn(move || lessor.expired(deadline, 1));
            expiry.set(search).unwrap();
            // Leave time for a wrong report.
            std::thread::sleep(Duration::from_millis(100));
        }
        deadline - Duration::from_secs(1)
    };
    let patience = std::future::pending::<()>;
    let renewing = renew_as_leader(&fixture.consensus, &fixture.lessor, clock, patience, &[7]);
    assert_eq!(renewing.await.unwrap(), [600]);
    let reported = expiry.into_inner().unwrap().join().unwrap();
    assert!(reported.is_empty());
}

/// The lessor has not led yet, as on a new leader that still applies the last leader's entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_confirms_no_renewal_while_an_expiry_waits_to_be_applied() {
    let fixture = Fixture::alone();
    fixture.grant(7, 60).await;
    let stall = fixture.commits.lock().await;
    let consensus = fixture.consensus.clone();
    let term = consensus.status().term;
    let expiry = command::LeaseExpiry { id: 7, term };
    let revoking = tokio::spawn(async move { consensus.propose_first(expiry).await });
    while fixture.consensus.unapplied_lease_entry(7).is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    let resume = async {
        // Leave time for a wrong answer.
        tokio::time::sleep(2 * APPLY_PATIENCE).await;
        drop(stall);
    };
    let (ttl, ()) = tokio::join!(fixture.keep_alive(7), resume);
    assert_eq!(ttl.unwrap(), 0);
    revoking.await.unwrap().unwrap();
}

impl Fixture {
    /// Grants a lease and attaches a key to it.
    async fn hold(&self, key: &'static str, lease: i64, ttl: i64) {
        self.grant(lease, ttl).await;
        let request = PutRequest {
            lease,
            ..put(key, "v")
        };
        self.kv().put(request).await.unwrap();
    }

    async fn time_to_live(&self, id: i64) -> LeaseTimeToLiveResponse {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let response = self.lease().lease_time_to_live(request).await;
        response.unwrap().into_inner()
    }
}

/// LEA-1.
#[tokio::test(flavor = "multi_thread")]
async fn generated_ids_rise() {
    let fixture = Fixture::alone();
    let mut last = 0;
    for _ in 0..20 {
        let request = LeaseGrantRequest { id: 0, ttl: 60 };
        let granted = fixture.lease().lease_grant(request).await.unwrap();
        assert!(granted.get_ref().id > last);
        last = granted.get_ref().id;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_of_a_lease_follows_its_keys() {
    let fixture = Fixture::alone();
    fixture.grant(1, 600).await;
    for (keys, lease, expected) in [(24, 1, 24), (8, 0, 16)] {
        for number in 0..keys {
            let put = PutRequest {
                key: format!("k{number}").into(),
                lease,
                ..PutRequest::default()
            };
            fixture.kv().put(put).await.unwrap();
        }
        assert_eq!(fixture.published.keys_of_lease(1), expected);
    }

    let revoke = server::LeaseRevokeRequest { id: 1 };
    fixture.consensus.propose_first(revoke).await.unwrap();
    assert_eq!(fixture.published.keys_of_lease(1), 0);
}
