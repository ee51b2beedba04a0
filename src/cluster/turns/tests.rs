//! Tests the rules of a queue with fixed and with seeded schedules, and which transactions are swaps.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::queue::{MAX_CLIENTS, MAX_REST_TURNS, MAX_WAIT_TURNS};
use super::*;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp};

const TURN: Duration = Duration::from_millis(100);
const MILLISECOND: Duration = Duration::from_millis(1);

fn client(number: usize) -> ClientTag {
    ClientTag::of_member(number as u64)
}

fn waits(queue: &Queue, number: usize, now: Instant) -> bool {
    let place = queue.place(client(number), now);
    queue.wait_until(place, now).is_some()
}

#[test]
fn the_client_that_has_been_losing_for_longest_goes_first() {
    let now = Instant::now();
    let mut queue = Queue::new(TURN, now);
    assert!(!waits(&queue, 0, now));

    queue.lost(client(1), now);
    queue.lost(client(2), now);
    queue.lost(client(1), now);
    assert_eq!(
        [0, 1, 2].map(|number| waits(&queue, number, now)),
        [true, false, true]
    );

    queue.won(client(1), now);
    assert_eq!(
        [0, 1, 2].map(|number| waits(&queue, number, now)),
        [true, true, false]
    );

    queue.won(client(2), now);
    assert!(queue.is_idle());
}

#[test]
fn a_swap_does_not_wait_for_a_client_that_joins_later() {
    let now = Instant::now();
    let mut queue = Queue::new(TURN, now);
    queue.lost(client(1), now);
    let place = queue.place(client(0), now);
    queue.lost(client(2), now);
    queue.won(client(1), now);
    assert_eq!(queue.wait_until(place, now), None);
}

#[test]
fn a_turn_counts_from_its_beginning() {
    let began = Instant::now();
    let mut queue = Queue::new(TURN, began);
    queue.lost(client(1), began);
    queue.lost(client(2), began);
    let passed = began + TURN / 2;
    queue.won(client(1), passed);

    assert_eq!(queue.advance(passed + TURN - MILLISECOND), 0);
    assert_eq!(queue.advance(passed + TURN), 1);
    assert_eq!(queue.first(), None);
}

#[test]
fn only_the_first_loss_in_a_turn_restarts_its_time() {
    let began = Instant::now();
    let mut queue = Queue::new(TURN, began);
    queue.lost(client(1), began);
    let restarted = began + TURN / 2;
    queue.lost(client(1), restarted);
    queue.lost(client(1), restarted + TURN / 2);

    assert_eq!(queue.advance(restarted + TURN - MILLISECOND), 0);
    assert_eq!(queue.advance(restarted + TURN), 1);
}

#[test]
fn no_other_client_moves_the_end_of_a_turn() {
    let began = Instant::now();
    let mut queue = Queue::new(TURN, began);
    queue.lost(client(1), began);

    let later = began + TURN / 2;
    queue.lost(client(2), later);
    queue.lost(client(2), later);
    queue.won(client(2), later);
    queue.won(client(3), later);

    assert_eq!(queue.advance(began + TURN - MILLISECOND), 0);
    assert_eq!(queue.advance(began + TURN), 1);
}

#[test]
fn the_next_turn_begins_at_the_expiry_even_if_nobody_looks() {
    let began = Instant::now();
    let mut queue = Queue::new(TURN, began);
    queue.lost(client(1), began);
    queue.lost(client(2), began);

    assert_eq!(queue.advance(began + 2 * TURN - MILLISECOND), 1);
    assert_eq!(queue.first(), Some(client(2)));
    assert_eq!(queue.advance(began + 2 * TURN), 1);
}

#[test]
fn the_number_of_rests_is_bounded() {
    let mut now = Instant::now();
    let mut queue = Queue::new(TURN, now);
    for number in 0..=MAX_CLIENTS {
        queue.lost(client(number), now);
        now += TURN;
        assert_eq!(queue.advance(now), 1);
    }
    assert_eq!(queue.sizes(), [0, MAX_CLIENTS]);
}

/// Lets client 1 lose until it has a turn, and lets that turn expire. Returns how many turns passed
/// before it got the turn.
fn turns_rested(queue: &mut Queue, now: &mut Instant) -> u32 {
    let mut turns = 0;
    loop {
        queue.lost(client(1), *now);
        *now += TURN;
        if queue.advance(*now) == 1 {
            return turns;
        }
        turns += 1;
    }
}

#[test]
fn rests_double_until_the_client_wins_or_is_forgotten() {
    let mut now = Instant::now();
    let mut queue = Queue::new(TURN, now);
    for expected in [0, 1, 2, 4, 8, 16, 32, 32] {
        assert_eq!(turns_rested(&mut queue, &mut now), expected);
    }

    queue.won(client(1), now);
    for expected in [0, 1] {
        assert_eq!(turns_rested(&mut queue, &mut now), expected);
    }

    queue.advance(now + 2 * MAX_REST_TURNS * TURN);
    assert!(queue.is_idle());
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    /// Retries at once, with the revision of the last reply.
    Retries,
    AlwaysStale,
    /// Pauses for a second after a loss.
    GivesUp,
}

#[derive(Clone, Copy)]
enum Phase {
    Pausing { until: Instant },
    Waiting { place: Place, since: Instant },
    Proposed { applies_at: Instant },
}

/// One loop of swaps. Several may have the same host.
struct Racer {
    host: usize,
    habit: Habit,
    /// Between members, in milliseconds. Host 0 uses the leader, and the others use followers.
    round_trip: u32,
    phase: Phase,
    seen: u64,
    wins: u64,
}

impl Racer {
    fn new(host: usize, habit: Habit, round_trip: u32) -> Racer {
        Racer {
            host,
            habit,
            round_trip,
            phase: Phase::Pausing {
                until: Instant::now(),
            },
            seen: 0,
            wins: 0,
        }
    }

    /// Does what is due at `now`. `revision` is that of the key.
    fn step(&mut self, queue: &mut Queue, revision: &mut u64, now: Instant, random: &mut StdRng) {
        let commit = self.round_trip * MILLISECOND;
        let mut way = random.random_range(0..=1) * MILLISECOND;
        if self.host != 0 {
            way += commit / 2;
        }
        match self.phase {
            Phase::Pausing { until } if until <= now => {
                let place = queue.place(client(self.host), now);
                self.phase = Phase::Waiting { place, since: now };
            }
            Phase::Waiting { place, since } => match queue.wait_until(place, now) {
                Some(end) => assert!(now < end && end <= since + MAX_WAIT_TURNS * TURN),
                None => {
                    let applies_at = now + way + commit;
                    self.phase = Phase::Proposed { applies_at };
                }
            },
            Phase::Proposed { applies_at } if applies_at <= now => {
                let mut until = now + way;
                if self.seen == *revision && self.habit != Habit::AlwaysStale {
                    *revision += 1;
                    self.wins += 1;
                    queue.won(client(self.host), now);
                } else {
                    queue.lost(client(self.host), now);
                    if self.habit == Habit::GivesUp {
                        until += Duration::from_secs(1);
                    }
                }
                self.seen = *revision;
                self.phase = Phase::Pausing { until };
            }
            _ => {}
        }
    }
}

/// Races for ten seconds of simulated time, and checks the limits on waits and sizes. Returns the
/// wins of each racer.
fn race(mut racers: Vec<Racer>, random: &mut StdRng) -> Vec<u64> {
    let mut now = Instant::now();
    let mut queue = Queue::new(TURN, now);
    let mut revision = 0;
    for _ in 0..10_000 {
        now += MILLISECOND;
        queue.advance(now);
        for racer in &mut racers {
            racer.step(&mut queue, &mut revision, now, random);
        }
        assert!(queue.sizes().iter().all(|size| *size <= MAX_CLIENTS));
    }
    racers.iter().map(|racer| racer.wins).collect()
}

fn three_racers(round_trip: u32) -> Vec<Racer> {
    Vec::from_iter((0..3).map(|host| Racer::new(host, Habit::Retries, round_trip)))
}

#[test]
fn each_client_wins_a_fifth_at_any_distance() {
    for round_trip in 1..=45 {
        let mut random = StdRng::seed_from_u64(round_trip.into());
        let wins = race(three_racers(round_trip), &mut random);
        let total: u64 = wins.iter().sum();
        let is_fair = wins.iter().all(|wins| 5 * wins >= total);
        assert!(total > 40 && is_fair, "{round_trip} ms: {wins:?}");
    }
}

#[test]
fn hosts_with_many_loops_cannot_keep_another_out() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let round_trip = random.random_range(1..=20);
        let mut racers = three_racers(round_trip);
        for _ in 0..random.random_range(2..10) {
            let host = random.random_range(0..2);
            racers.push(Racer::new(host, Habit::Retries, round_trip));
        }
        let wins = race(racers, &mut random);
        let total: u64 = wins.iter().sum();
        assert!(total > 50 && 8 * wins[2] >= total, "seed {seed}: {wins:?}");
    }
}

/// A single race can be unlucky, so the test judges the sum of ten.
#[test]
fn a_client_that_always_loses_cannot_keep_the_key() {
    let (mut wins_alone, mut wins_beside_it) = (0, 0);
    for seed in 0..10 {
        let mut random = StdRng::seed_from_u64(seed);
        let round_trip = random.random_range(1..=20);
        wins_alone += race(three_racers(round_trip), &mut random)
            .iter()
            .sum::<u64>();

        let mut racers = three_racers(round_trip);
        racers.push(Racer::new(3, Habit::AlwaysStale, round_trip));
        wins_beside_it += race(racers, &mut random).iter().sum::<u64>();
    }
    assert!(
        4 * wins_beside_it >= 3 * wins_alone,
        "{wins_beside_it} of {wins_alone}"
    );
}

#[test]
fn waits_and_sizes_are_bounded_among_any_clients() {
    for seed in 0..10 {
        let mut random = StdRng::seed_from_u64(seed);
        let round_trip = random.random_range(1..=60);
        let mut racers = three_racers(round_trip);
        for host in 3..random.random_range(4..3 * MAX_CLIENTS) {
            let habits = [Habit::Retries, Habit::AlwaysStale, Habit::GivesUp];
            let habit = habits[random.random_range(0..habits.len())];
            racers.push(Racer::new(host, habit, round_trip));
        }
        let total: u64 = race(racers, &mut random).iter().sum();
        assert!(total >= 20, "seed {seed}: {total} wins");
    }
}

fn put(key: &str) -> RequestOp {
    let put = PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(Op::RequestPut(put)),
    }
}

fn delete(key: &'static str, range_end: &'static str) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: false,
    };
    RequestOp {
        request: Some(Op::RequestDeleteRange(delete)),
    }
}

fn swap_of(key: &str) -> TxnRequest {
    let compare = Compare {
        key: key.to_owned().into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(7)),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![put(key)],
        failure: Vec::new(),
    }
}

/// Whether a swap of `/a/1` is still one after a change.
fn is_swap(change: impl FnOnce(&mut TxnRequest)) -> bool {
    let mut txn = swap_of("/a/1");
    change(&mut txn);
    let prefixes = ["/other/".to_owned(), "/a/".to_owned()];
    let key = swapped_key(&txn, &prefixes);
    assert!(key.is_none_or(|key| key == b"/a/1"));
    key.is_some()
}

#[test]
fn a_swap_compares_a_revision_and_writes_the_same_key() {
    assert!(is_swap(|_| {}));
    assert!(is_swap(|txn| txn.success = vec![delete("/a/1", "")]));
    assert!(is_swap(|txn| {
        txn.compare.insert(0, swap_of("/a/read").compare.remove(0));
    }));

    let creation = Some(TargetUnion::ModRevision(0));
    assert!(!is_swap(|txn| txn.compare[0].target_union = creation));
    assert!(!is_swap(
        |txn| txn.compare[0].set_target(CompareTarget::Create)
    ));
    assert!(!is_swap(
        |txn| txn.compare[0].set_result(CompareResult::Greater)
    ));
    assert!(!is_swap(|txn| txn.compare[0].range_end = "/a0".into()));
    assert!(!is_swap(|txn| txn.compare.clear()));
    assert!(!is_swap(|txn| txn.success = vec![put("/a/2")]));
    assert!(!is_swap(|txn| txn.success = vec![delete("/a/1", "/a0")]));
    assert!(!is_swap(
        |txn| txn.failure = std::mem::take(&mut txn.success)
    ));
    assert!(!is_swap(|txn| *txn = swap_of("/b/1")));
}

#[test]
fn a_compare_of_the_version_is_a_swap_unless_it_creates_the_key() {
    for (version, expected) in [(3, true), (0, false)] {
        let is_swap = is_swap(|txn| {
            txn.compare[0].set_target(CompareTarget::Version);
            txn.compare[0].target_union = Some(TargetUnion::Version(version));
        });
        assert_eq!(is_swap, expected);
    }
}

#[test]
fn the_smallest_swapped_key_decides_in_any_order() {
    for [first, second] in [["/a/1", "/a/2"], ["/a/2", "/a/1"]] {
        let mut txn = swap_of(first);
        txn.compare.extend(swap_of(second).compare);
        txn.success.push(put(second));
        assert_eq!(swapped_key(&txn, &["/a/".to_owned()]).unwrap(), b"/a/1");
    }
}

fn turns_of(turn: Duration) -> Turns {
    Turns::new(vec!["/a/".to_owned()], turn, client(0))
}

fn record_loss(turns: &Turns, key: &str) {
    let mut entry = Entry::default();
    client(1).add_to(&mut entry);
    turns.record(&entry, &swap_of(key), false);
}

#[test]
fn only_a_tagged_loss_below_a_prefix_is_recorded() {
    let turns = turns_of(Duration::from_secs(3600));
    record_loss(&turns, "/b/1");
    turns.record(&Entry::default(), &swap_of("/a/1"), false);
    assert!(turns.table.lock().queues.is_empty());

    record_loss(&turns, "/a/1");
    assert!(
        turns
            .arrived(&swap_of("/a/1"), None)
            .unwrap()
            .wait
            .is_some()
    );
    assert!(
        turns
            .arrived(&swap_of("/a/2"), None)
            .unwrap()
            .wait
            .is_none()
    );
}

#[test]
fn the_number_of_queues_is_bounded_and_idle_ones_are_dropped() {
    let turns = turns_of(Duration::from_secs(3600));
    for number in 0..MAX_KEYS + 10 {
        record_loss(&turns, &format!("/a/{number}"));
    }
    assert_eq!(turns.table.lock().queues.len(), MAX_KEYS);

    let turns = turns_of(Duration::ZERO);
    for number in 0..10 {
        record_loss(&turns, &format!("/a/{number}"));
    }
    assert_eq!(turns.table.lock().queues.len(), 1);
}

#[test]
fn a_client_on_localhost_is_the_members_host() {
    let turns = turns_of(TURN);
    assert_eq!(turns.client_at(None), client(0));
    for address in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
        assert_eq!(turns.client_at(address.parse().ok()), client(0));
    }
    for address in ["127.0.0.2", "10.0.0.1"] {
        let address = address.parse().unwrap();
        assert_eq!(
            turns.client_at(Some(address)),
            ClientTag::of_address(address)
        );
    }
}
