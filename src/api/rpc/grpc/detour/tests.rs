//! Plays the attempts of etcd's Go client against one connection's detours.

use super::*;

/// The Go client's pause between two attempts.
const BACKOFF: Duration = Duration::from_millis(25);

const ROUND_TRIP: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(3);
const ONE_PAUSE: Duration = BACKOFF.saturating_add(ROUND_TRIP);

/// By then, a connection's first searches have been counted.
const FIRST_COUNT: Duration = FORGET_AFTER.saturating_add(SEARCH_TIME);

#[derive(Clone, Copy)]
struct Call {
    request: u64,
    /// The start and the deadline count from the connection's first check.
    start: Duration,
    deadline: Option<Duration>,
    /// The call finds another member after it has come back this often.
    returns: u32,
}

#[derive(Clone, Copy)]
struct Client {
    endpoints: u32,
    round_trip: Duration,
}

fn nearby(endpoints: u32) -> Client {
    Client {
        endpoints,
        round_trip: ROUND_TRIP,
    }
}

/// Calls for 20 s, with different requests and deadlines of their own.
fn calls_every(millis: usize, returns: u32) -> Vec<Call> {
    let mut calls = Vec::new();
    for start_millis in (0..20_000).step_by(millis) {
        let start = Duration::from_millis(start_millis);
        calls.push(Call {
            request: start_millis,
            start,
            deadline: Some(start + TIMEOUT),
            returns,
        });
    }
    calls
}

fn with_equal_requests(mut calls: Vec<Call>) -> Vec<Call> {
    for call in &mut calls {
        call.request = 0;
    }
    calls
}

/// Concurrent calls move the client's round robin, so some come back to this member.
fn concurrent_calls() -> Vec<Call> {
    let mut calls = calls_every(15, 0);
    for call in calls.iter_mut().step_by(3) {
        call.returns = 3;
    }
    calls
}

/// Returns each call that stays, with the time that it has lost.
fn play(client: Client, calls: &[Call], reason: Reason) -> Vec<(Call, Duration)> {
    let began = Instant::now();
    let mut detours = Detours::new(began);
    let mut attempts = BTreeMap::new();
    for (index, call) in calls.iter().enumerate() {
        attempts.insert((call.start, index), 0);
    }

    let mut staying = Vec::new();
    while let Some(((time, index), attempt)) = attempts.pop_first() {
        let call = calls[index];
        let now = began + time;
        let request = call.request.to_be_bytes();
        let transit = Duration::from_millis([1, 3, 0][attempt as usize % 3]);
        let deadline = call.deadline.map(|deadline| began + deadline + transit);

        let limit = detours.limit(reason, now, now);
        if !limit.is_some_and(|limit| detours.grant(&request, deadline, limit, now)) {
            staying.push((call, time - call.start));
        } else if attempt < call.returns {
            let next = attempt + 1;
            let pauses = next % (client.endpoints / 2 + 1) == 0;
            let delay = client.round_trip + BACKOFF * u32::from(pauses);
            attempts.insert((time + delay, index), next);
        }
    }
    staying
}

#[test]
fn a_whole_search_ends_although_its_attempts_queue_on_the_link() {
    let began = Instant::now();
    let mut detours = Detours::new(began);
    let deadline = began + TIMEOUT;
    assert!(detours.grant(b"a", Some(deadline), Limit::WholeSearch, began));

    let delayed = deadline + Duration::from_millis(40);
    assert!(!detours.grant(b"a", Some(delayed), Limit::WholeSearch, began + SEARCH_TIME));
}

#[test]
fn a_damaged_member_stops_redirecting_after_one_failed_search() {
    assert!(play(nearby(3), &concurrent_calls(), Reason::Damaged).is_empty());

    let staying = play(nearby(1), &calls_every(400, u32::MAX), Reason::Damaged);
    assert!(staying[0].1 >= SEARCH_TIME);
    assert!(staying[1..].iter().all(|(_, lost)| lost.is_zero()));
}

#[test]
fn a_call_that_keeps_coming_back_waits() {
    let mut calls = calls_every(100, u32::MAX);
    for call in calls.iter_mut().step_by(2) {
        call.deadline = None;
    }

    let staying = play(nearby(1), &calls, Reason::CannotServe);
    assert_eq!(staying.len(), calls.len());
    for (_, lost) in staying {
        assert_eq!(lost, 12 * ONE_PAUSE);
    }
}

#[test]
fn a_client_with_one_endpoint_loses_one_pause_and_only_on_its_first_calls() {
    for calls in [
        calls_every(1, u32::MAX),
        calls_every(200, u32::MAX),
        with_equal_requests(calls_every(15, u32::MAX)),
    ] {
        let staying = play(nearby(1), &calls, Reason::Behind);
        assert!(staying.iter().all(|(_, lost)| *lost <= ONE_PAUSE));
        assert_eq!(staying.last().unwrap().1, Duration::ZERO);
    }
}

#[test]
fn a_nearby_client_with_several_endpoints_leaves_from_its_first_call_on() {
    for endpoints in [2, 3, 5] {
        for calls in [concurrent_calls(), with_equal_requests(concurrent_calls())] {
            assert!(play(nearby(endpoints), &calls, Reason::Behind).is_empty());
        }
    }
}

/// Its round trip looks like a pause.
#[test]
fn a_distant_client_leaves_once_its_searches_have_succeeded() {
    let distant = Client {
        endpoints: 3,
        round_trip: Duration::from_millis(50),
    };

    for (call, _) in play(distant, &concurrent_calls(), Reason::Behind) {
        assert!(call.start < FIRST_COUNT);
    }
}

#[test]
fn a_client_that_polls_has_its_other_calls_sent_away() {
    for shared_deadline in [None, Some(Duration::from_secs(60))] {
        let mut calls = calls_every(300, 0);
        for poller in 0..50 {
            for mut call in calls_every(100, 0) {
                call.request = u64::MAX - poller;
                call.deadline = shared_deadline;
                calls.push(call);
            }
        }

        let staying = play(nearby(3), &calls, Reason::Behind);
        assert!(
            staying
                .iter()
                .all(|(call, _)| call.deadline == shared_deadline)
        );
    }
}

#[test]
fn a_client_that_loses_its_other_members_soon_stops_searching() {
    let loss = Duration::from_secs(5);
    let mut calls = calls_every(100, 0);
    for call in calls.iter_mut().filter(|call| call.start >= loss) {
        call.returns = u32::MAX;
    }

    let staying = play(nearby(5), &calls, Reason::Behind);
    assert!(staying[0].1 >= SEARCH_TIME);
    for (call, lost) in &staying {
        assert!(call.start < loss + 2 * FORGET_AFTER || *lost < 2 * BACKOFF);
    }
    assert_eq!(staying.last().unwrap().1, Duration::ZERO);
}

#[test]
fn a_call_that_has_waited_leaves_only_if_it_loses_nothing_by_that() {
    let arrived = Instant::now();
    let now = arrived + CHECK_PERIOD;
    let mut detours = Detours::new(arrived);
    assert!(detours.limit(Reason::CannotServe, arrived, now).is_some());
    assert_eq!(detours.limit(Reason::Behind, arrived, now), None);

    assert!(detours.grant(b"a", None, Limit::OnePause, now));
    let after_success = detours.limit(Reason::Behind, arrived, now + FIRST_COUNT);
    assert_eq!(after_success, Some(Limit::WholeSearch));
}

#[test]
fn calls_wait_while_the_client_reopens_its_keep_alive_stream() {
    let now = Instant::now();
    let mut detours = Detours::new(now);
    detours.pause(now);

    let reopening = now + Duration::from_millis(500);
    assert_eq!(detours.limit(Reason::CannotServe, now, reopening), None);
    assert!(
        detours
            .limit(Reason::CannotServe, now, now + PAUSE)
            .is_some()
    );
}

#[test]
fn a_full_table_keeps_calls_here_until_its_searches_have_ended() {
    let began = Instant::now();
    let mut detours = Detours::new(began);
    for request in 0..=MAX_SEARCHES {
        let is_granted = detours.grant(&request.to_be_bytes(), None, Limit::WholeSearch, began);
        assert_eq!(is_granted, request < MAX_SEARCHES);
    }

    let now = began + FIRST_COUNT;
    let limit = detours.limit(Reason::CannotServe, now, now).unwrap();
    assert!(detours.grant(b"a", None, limit, now));
}

#[test]
fn equal_requests_with_deadlines_of_their_own_are_all_sent_away() {
    let calls = with_equal_requests(calls_every(1, 0));
    for reason in [Reason::CannotServe, Reason::Behind] {
        assert!(play(nearby(3), &calls, reason).is_empty());
    }
}
