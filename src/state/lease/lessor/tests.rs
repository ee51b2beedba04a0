//! Tests the lessor on a clock that each test sets.

use std::pin::pin;
use std::sync::LazyLock;

use futures_util::FutureExt as _;

use super::*;
use crate::state::lease::table::GrantedLease;

/// The instant at the given second of the tests' clock. Second 0 is at least 20 seconds ago.
fn at(seconds: f64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START - Duration::from_secs(20) + Duration::from_secs_f64(seconds)
}

fn time(id: i64, ttl_seconds: i64, remaining_seconds: i64) -> LeaseTime {
    LeaseTime {
        id,
        ttl_seconds,
        remaining_seconds,
    }
}

/// Starts leases, given by id and TTL, at second 0. The election timeout is one second.
fn lessor(leases: impl IntoIterator<Item = (i64, i64)>) -> Lessor {
    let leases = leases.into_iter().map(|(id, ttl)| time(id, ttl, 0));
    Lessor::new(leases, Duration::from_secs(1), at(0.0))
}

fn renewed(ttl_seconds: i64) -> Renewal {
    Renewal::Renewed {
        ttl_seconds,
        has_checkpoint: false,
    }
}

impl Lessor {
    fn grant(&self, id: i64, ttl_seconds: i64, term: u64) {
        let lease = GrantedLease {
            id,
            ttl_seconds,
            term,
        };
        self.apply(&LeaseChange::Granted(lease), at(0.0));
    }

    fn revoke(&self, id: i64) {
        self.apply(&LeaseChange::Revoked { id }, at(0.0));
    }

    fn checkpoint(&self, id: i64, remaining_seconds: i64, sequence: u64) {
        let change = LeaseChange::Checkpointed {
            id,
            remaining_seconds,
            sequence,
        };
        self.apply(&change, at(0.0));
    }

    /// Renews one lease, in the last term that this member has led.
    pub(crate) fn renew(&self, id: i64, now: Instant) -> Renewal {
        let term = self.state.lock().term;
        self.renew_in_term(term, &[id], || now).unwrap().remove(0)
    }

    /// Returns `None` if the lease is unknown or has expired.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Option<Remaining> {
        let lease = *self.state.lock().leases.get(&id)?;
        (lease.end > now).then(|| lease.remaining(now))
    }

    /// The remaining and the granted seconds.
    fn ttl(&self, id: i64, seconds: f64) -> Option<(i64, i64)> {
        let left = self.remaining(id, at(seconds))?;
        Some((left.ttl_seconds, left.granted_ttl_seconds))
    }
}

#[test]
fn min_ttl_is_one_and_a_half_elections_in_whole_seconds() {
    for (millis, min_ttl) in [(100, 1), (1000, 2), (10_000, 15)] {
        let lessor = Lessor::new([], Duration::from_millis(millis), at(0.0));
        assert_eq!(lessor.min_ttl_seconds(), min_ttl);
    }
}

#[test]
fn a_lease_lives_from_renewal_to_renewal() {
    let lessor = lessor([]);
    lessor.grant(1, 10, 1);
    assert_eq!(lessor.ttl(1, 0.001), Some((9, 10)));
    assert_eq!(lessor.renew(1, at(9.9)), renewed(10));
    assert!(lessor.expired(at(19.8), 10).is_empty());
    assert_eq!(lessor.renew(2, at(1.0)), Renewal::NotFound);
    assert_eq!(lessor.remaining(2, at(1.0)), None);
}

#[test]
fn an_expired_lease_cannot_be_revived_and_is_reported_until_revoked() {
    let lessor = lessor([(1, 10), (2, 11)]);
    assert_eq!(lessor.renew(1, at(10.0)), Renewal::Expired);
    assert_eq!(lessor.remaining(1, at(10.0)), None);
    assert_eq!(lessor.expired(at(11.5), 1), [1]);
    assert_eq!(lessor.expired(at(11.5), 10), [2]);
    assert!(lessor.expired(at(11.6), 10).is_empty(), "being revoked");
    assert_eq!(lessor.renew(1, at(12.0)), Renewal::Expired);
    assert_eq!(lessor.expired(at(14.5), 10), [1, 2], "retried");
    lessor.revoke(1);
    assert_eq!(lessor.renew(1, at(14.6)), Renewal::NotFound);
    assert_eq!(lessor.list(), [2]);
}

#[test]
fn lists_the_earliest_deadline_first() {
    let lessor = lessor([(1, 30), (2, 20), (3, 10)]);
    assert_eq!(lessor.list(), [3, 2, 1]);
    assert_eq!(lessor.renew(3, at(9.0)), renewed(10));
    assert_eq!(lessor.renew(2, at(9.0)), renewed(20));
    assert_eq!(lessor.list(), [3, 2, 1]);
    assert_eq!(lessor.renew(3, at(18.0)), renewed(10));
    lessor.grant(4, 1, 1);
    assert_eq!(lessor.list(), [4, 3, 2, 1]);
}

#[test]
fn a_new_leader_gives_the_full_time_again() {
    let lessor = lessor([(1, 10)]);
    assert_eq!(lessor.expired(at(11.0), 1), [1]);
    lessor.lead(1, at(12.0));
    // A second call in the same term has no effect.
    lessor.lead(1, at(12.4));
    assert_eq!(lessor.ttl(1, 12.5), Some((10, 10)));
    assert!(lessor.expired(at(22.9), 1).is_empty());
    assert_eq!(lessor.expired(at(23.0), 1), [1]);
}

/// `lead` is called periodically, so a new leader may grant leases before the first call.
#[test]
fn a_new_leader_does_not_extend_its_own_grants() {
    let lessor = lessor([]);
    lessor.grant(1, 10, 1);
    lessor.grant(2, 10, 2);
    lessor.lead(2, at(0.4));
    assert!(lessor.expired(at(9.9), 9).is_empty());
    assert_eq!(lessor.expired(at(10.0), 9), [2]);
    assert_eq!(lessor.expired(at(11.4), 9), [1]);
}

#[test]
fn a_reset_replaces_all_leases() {
    let lessor = lessor([(1, 10), (2, 10)]);
    lessor.reset([time(2, 20, 0), time(3, 30, 0)], at(5.0));
    assert_eq!(lessor.list(), [2, 3]);
    assert_eq!(lessor.renew(1, at(5.0)), Renewal::NotFound);
    assert!(lessor.expired(at(24.9), 9).is_empty());
    assert_eq!(lessor.expired(at(25.0), 9), [2]);
}

/// Checkpoints also apply after a snapshot was installed (LEA-32).
#[test]
fn a_reset_uses_the_stored_checkpoints() {
    let lessor = lessor([(1, 3600)]);
    lessor.reset([time(1, 3600, 900), time(2, 3600, 0)], at(0.0));
    assert_eq!(lessor.ttl(1, 0.0), Some((900, 3600)));
    assert_eq!(lessor.ttl(2, 0.0), Some((3600, 3600)));
    // The next leader uses the checkpoint too, and a renewal must clear it.
    lessor.lead(2, at(0.0));
    assert_eq!(lessor.ttl(1, 1.0), Some((900, 3600)));
    let renewed = Renewal::Renewed {
        ttl_seconds: 3600,
        has_checkpoint: true,
    };
    assert_eq!(lessor.renew(1, at(0.0)), renewed);
}

#[test]
fn deadlines_are_spread_after_a_start() {
    let total = 10_000;
    // Lease -1 expires long before the rest, and lease -2 long after, so neither is postponed.
    let alone = [(-1, 5), (-2, 500)];
    let lessor = lessor((0..total).map(|id| (id, 60)).chain(alone));
    assert_eq!(lessor.expired(at(59.9), 10), [-1]);
    let mut reported = 0;
    for second in 0..=14 {
        let now = at(60.0 + f64::from(second));
        let expired = lessor.expired(now, usize::MAX);
        let fresh = expired.iter().filter(|&&id| id >= 0).count();
        assert!(fresh <= ENDS_PER_SECOND, "{fresh} in second {second}");
        expired.into_iter().for_each(|id| lessor.revoke(id));
        reported += fresh;
    }
    assert_eq!(reported, total as usize, "all within 10000/750 seconds");
    assert_eq!(lessor.list(), [-2]);
    assert!(lessor.expired(at(499.9), 1).is_empty());
}

#[test]
fn leases_that_keep_their_position_are_due_at_their_true_time_and_in_order() {
    let lessor = lessor([(1, 10), (2, 11), (3, 13), (4, 3600), (5, 3600)]);
    let positions = || lessor.state.lock().order.clone();
    let before = positions();
    for id in [1, 4] {
        lessor.renew(id, at(2.0));
    }
    assert_eq!(positions(), before);
    assert_eq!(lessor.list(), [2, 1, 3, 5, 4]);
    assert!(lessor.expired(at(10.5), 9).is_empty());
    lessor.renew(3, at(1.0));
    assert_eq!(lessor.expired(at(13.9), 9), [2, 1]);
    assert_eq!(lessor.expired(at(14.0), 9), [3]);
    assert_eq!(lessor.due_checkpoints(at(301.5), 9).remaining, [(5, 3299)]);
    assert_eq!(lessor.due_checkpoints(at(302.5), 9).remaining, [(4, 3300)]);
}

#[test]
fn a_renewal_takes_back_the_extra_time_of_an_election() {
    let lessor = lessor([(1, 10)]);
    lessor.lead(1, at(0.0));
    assert_eq!(lessor.renew(1, at(0.0)), renewed(10));
    assert_eq!(lessor.expired(at(10.0), 9), [1]);
}

#[test]
fn a_late_keep_alive_waits_for_the_revocation_or_the_loss_of_leadership() {
    for end_wait in [Lessor::follow, |lessor: &Lessor| lessor.revoke(1)] {
        let lessor = lessor([(1, 10), (2, 100_000)]);
        assert_eq!(lessor.renew(1, at(20.0)), Renewal::Expired);
        assert!(lessor.revocation(2).now_or_never().is_some(), "live");
        assert!(lessor.revocation(3).now_or_never().is_some(), "unknown");
        let mut waiter = pin!(lessor.revocation(1));
        assert!(waiter.as_mut().now_or_never().is_none());
        end_wait(&lessor);
        assert!(waiter.now_or_never().is_some());
    }
}

/// Covers LEA-32.
#[test]
fn long_leases_get_checkpoints_and_the_next_leader_uses_them() {
    let first = lessor([(1, 3600), (2, 300), (3, 301)]);
    assert_eq!(first.due_checkpoints(at(299.0), 10), Checkpoints::default());
    let due = first.due_checkpoints(at(300.5), 10);
    assert_eq!(due.remaining, [(1, 3300), (3, 1)]);
    assert!(first.due_checkpoints(at(301.0), 10).remaining.is_empty());
    let next = first.due_checkpoints(at(601.0), 10);
    assert_eq!(next.remaining, [(1, 3000)]);
    assert!(next.sequence > due.sequence);

    let second = lessor([(1, 3600)]);
    second.checkpoint(1, 3000, next.sequence);
    second.lead(2, at(700.0));
    assert_eq!(second.ttl(1, 701.0), Some((3000, 3600)));
}

#[test]
fn a_renewal_says_whether_a_checkpoint_has_to_be_cleared() {
    let lessor = lessor([(1, 3600)]);
    let has_checkpoint = |s: f64| match lessor.renew(1, at(s)) {
        Renewal::Renewed { has_checkpoint, .. } => has_checkpoint,
        other => panic!("{other:?}"),
    };
    assert!(!has_checkpoint(1.0));
    let due = lessor.due_checkpoints(at(302.0), 10);
    assert!(has_checkpoint(303.0), "proposed");
    lessor.checkpoint(1, due.remaining[0].1, due.sequence);
    assert!(has_checkpoint(304.0), "applied");
    lessor.checkpoint(1, 0, lessor.next_sequence());
    assert!(!has_checkpoint(305.0));
    // A renewal postpones the next checkpoint.
    assert!(lessor.due_checkpoints(at(604.0), 10).remaining.is_empty());
}

#[test]
fn a_new_leader_renews_every_lease_before_it_restarts_the_countdowns() {
    let lessor = lessor([(1, 10), (2, 10)]);
    let live = |ttl_seconds| {
        Some(Standing::Live(Remaining {
            ttl_seconds,
            granted_ttl_seconds: 10,
        }))
    };
    assert_eq!(lessor.standing(2, 1, at(50.0)), live(10));
    let renewals = lessor.renew_in_term(2, &[1, 3], || at(50.0)).unwrap();
    assert_eq!(renewals, [renewed(10), Renewal::NotFound]);
    assert_eq!(lessor.standing(2, 1, at(70.0)), live(10));
    lessor.lead(2, at(70.0));
    assert!(lessor.expired(at(80.9), 9).is_empty());
    assert_eq!(lessor.expired(at(81.0), 9), [1, 2]);
    assert_eq!(lessor.renew_in_term(1, &[1], || at(81.0)), None);
}

#[test]
fn a_checkpoint_of_an_earlier_term_does_not_shorten_a_renewed_lease() {
    let must_clear = Renewal::Renewed {
        ttl_seconds: 350,
        has_checkpoint: true,
    };
    for leads_first in [false, true] {
        let lessor = lessor([(1, 350)]);
        assert_eq!(
            lessor.renew_in_term(2, &[1], || at(0.0)).unwrap(),
            [must_clear]
        );
        lessor.checkpoint(1, 45, 1);
        if leads_first {
            lessor.lead(2, at(0.0));
        }
        lessor.record_cleared(2, [1], || at(1.0));
        lessor.lead(2, at(0.0));
        assert_eq!(lessor.ttl(1, 11.0), Some((340, 350)));
        // The clearing is not applied yet, but one is enough.
        assert_eq!(
            lessor.renew_in_term(2, &[1], || at(12.0)).unwrap(),
            [renewed(350)]
        );
        assert_eq!(lessor.due_checkpoints(at(313.0), 9).remaining.len(), 1);
        assert_eq!(
            lessor.renew_in_term(2, &[1], || at(314.0)).unwrap(),
            [must_clear]
        );
    }
}

/// Covers LEA-25.
#[test]
fn an_expired_lease_is_known_until_it_is_revoked() {
    let lessor = lessor([(1, 10)]);
    lessor.lead(1, at(0.0));
    for (second, ttl_seconds) in [(11.5, 0), (12.5, -1), (40.5, -29)] {
        let remaining = Remaining {
            ttl_seconds,
            granted_ttl_seconds: 10,
        };
        let standing = lessor.standing(1, 1, at(second));
        assert_eq!(standing, Some(Standing::Expired(remaining)));
    }
    lessor.revoke(1);
    assert_eq!(lessor.standing(1, 1, at(41.0)), None);
}

#[test]
fn the_granted_ttl_is_known_until_the_revocation() {
    let lessor = lessor([(1, 60)]);
    assert_eq!(lessor.granted_ttl(1), Some(60));

    lessor.revoke(1);
    assert_eq!(lessor.granted_ttl(1), None);
}

/// The member has led term 1, and the renewal was confirmed in that term.
#[test]
fn a_late_renewal_of_the_last_term_does_not_extend_a_lease_of_the_new_term() {
    let lessor = lessor([]);
    lessor.lead(1, at(0.0));
    lessor.grant(1, 10, 2);
    assert_eq!(
        lessor.renew_in_term(1, &[1], || at(0.0)),
        Some(vec![renewed(10)])
    );

    lessor.lead(2, at(5.0));
    assert_eq!(lessor.ttl(1, 5.0), Some((5, 10)));
}

/// With an earlier time, a renewal could extend a lease whose revocation is already proposed.
#[test]
fn a_renewal_reads_the_clock_while_it_holds_the_lock() {
    let lessor = lessor([(1, 60)]);
    let clock = || {
        assert!(lessor.state.is_locked());
        at(1.0)
    };

    lessor.renew_in_term(1, &[1], clock).unwrap();
    lessor.record_cleared(1, [1], clock);
    assert_eq!(lessor.ttl(1, 1.0), Some((60, 60)));
}
