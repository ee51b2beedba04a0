//! Decides when a stream's events share responses, and when its sender pauses for that.
//!
//! Some clients read only the first event of a response, so a prompt watcher should get a response
//! for each revision, as on etcd. But the crate h2 closes a connection that has about 13,000 small
//! frames unread. So **events are joined only in a flood**, which is some thousand responses in quick
//! succession.
//!
//! A fast sender leaves nothing to join. So **in a flood it pauses, for as long as that lets many
//! events join**. Otherwise it tries again only after some thousand responses. That spares a client
//! that awaits its events before it writes again, whom a pause would only delay.

use std::time::{Duration, Instant};

/// A stream is in a flood while it is this many responses ahead of [`CALM_INTERVAL`]. That is twice
/// as many as 1,000 leases cause when they end together.
pub(crate) const FLOOD_RESPONSES: u32 = 2_000;

/// The time per response at the highest rate that is no flood. At that rate, a client on h2 can stop
/// reading for 13 s.
const CALM_INTERVAL: Duration = Duration::from_millis(1);

/// etcd retries its blocked watchers after the same time.
pub(crate) const FLOOD_PAUSE: Duration = Duration::from_millis(10);

/// A pause is worth its delay only if it collects more responses than this, so the sender does not
/// keep pausing below 30,000 events a second.
const PAUSE_RESPONSES: usize = 300;

/// The sender gives up after this many pauses in a row that collect too little. One alone may just
/// have missed a write.
const TRIED_PAUSES: u32 = 3;

/// It tries again after this many responses. A client on h2 can leave three such runs unread.
const RETRY_RESPONSES: usize = 4_096;

pub(super) struct Flood {
    /// How long the counted responses would still take at the calm rate, as of `measured_at`.
    lead: Duration,
    measured_at: Instant,
    /// The lead at which a flood begins.
    flood_lead: Duration,
    sent_since_pause: usize,
    pauses_left: u32,
}

impl Flood {
    pub(super) fn new(flood_responses: u32, now: Instant) -> Flood {
        Flood {
            lead: Duration::ZERO,
            measured_at: now,
            flood_lead: CALM_INTERVAL * flood_responses,
            sent_since_pause: 0,
            pauses_left: 0,
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.lead >= self.flood_lead
    }

    /// Counts a response with events, even if it joins another. The limit lets the longest flood
    /// end as soon as a short one.
    pub(super) fn count_response(&mut self) {
        self.lead = (self.lead + CALM_INTERVAL).min(2 * self.flood_lead);
    }

    pub(super) fn advance_to(&mut self, now: Instant) {
        self.lead = self.lead.saturating_sub(now - self.measured_at);
        self.measured_at = now;
    }

    /// The sender has emptied its queue with `sent` responses, which `joined` others had joined.
    /// Returns whether it should pause.
    pub(super) fn pauses_after(&mut self, sent: usize, joined: usize) -> bool {
        if !self.is_on() {
            self.pauses_left = TRIED_PAUSES;
            return false;
        }

        self.sent_since_pause += sent;
        let has_joined_many = joined > 0 && sent + joined > PAUSE_RESPONSES;
        if has_joined_many || self.sent_since_pause >= RETRY_RESPONSES {
            self.pauses_left = TRIED_PAUSES;
        }
        if self.pauses_left == 0 {
            return false;
        }
        self.pauses_left -= 1;
        self.sent_since_pause = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A stream whose watchers all get each put, and whose sender takes no time.
    struct Stream {
        flood: Flood,
        now: Instant,
        watchers: usize,
    }

    impl Stream {
        fn new(watchers: usize) -> Stream {
            let now = Instant::now();
            let flood = Flood::new(FLOOD_RESPONSES, now);
            Stream {
                flood,
                now,
                watchers,
            }
        }

        /// Sends the events of `puts` after the time `after`. Returns whether the sender pauses.
        fn round(&mut self, after: Duration, puts: usize) -> bool {
            self.now += after;
            self.flood.advance_to(self.now);
            for _ in 0..puts * self.watchers {
                self.flood.count_response();
            }
            let joined_puts = if self.flood.is_on() { puts - 1 } else { 0 };
            let sent = (puts - joined_puts) * self.watchers;
            self.flood.pauses_after(sent, joined_puts * self.watchers)
        }

        /// Returns how many of 10,000 puts, one each millisecond, wait for a pause to end.
        fn delayed_puts(&mut self) -> usize {
            let mut puts = 0;
            let mut delayed = 0;
            while puts < 10_000 {
                let mut pauses = self.round(MILLISECOND, 1);
                puts += 1;
                while pauses && puts < 10_000 {
                    pauses = self.round(FLOOD_PAUSE, 10);
                    puts += 10;
                    delayed += 10;
                }
            }
            delayed
        }
    }

    #[test]
    fn large_batches_are_no_flood_if_there_is_time_between_them() {
        let mut stream = Stream::new(1);
        for _ in 0..100 {
            assert!(!stream.round(1000 * MILLISECOND, 1000));
            assert!(!stream.flood.is_on());
        }
    }

    #[test]
    fn small_batches_add_up_to_a_flood_that_ends_soon_after_them() {
        let mut stream = Stream::new(1);
        for _ in 0..10_000 {
            stream.round(MILLISECOND, 10);
        }
        assert!(stream.flood.is_on());

        stream.round(2100 * MILLISECOND, 1);
        assert!(!stream.flood.is_on());
    }

    #[test]
    fn waves_of_a_thousand_responses_are_a_flood_at_four_a_second() {
        let mut stream = Stream::new(20);
        for _ in 0..3 {
            stream.round(250 * MILLISECOND, 50);
        }
        assert!(stream.flood.is_on());
    }

    #[test]
    fn a_client_that_awaits_its_events_meets_few_pauses() {
        let mut stream = Stream::new(200);
        let pauses = (0..1000).filter(|_| stream.round(MILLISECOND, 1)).count();
        assert!((1..140).contains(&pauses), "{pauses}");
    }

    /// With a put every 6 ms, the first pause catches one, and the second two.
    #[test]
    fn a_pause_that_just_misses_a_write_is_repeated() {
        let mut stream = Stream::new(200);
        while !stream.round(6 * MILLISECOND, 1) {}
        for puts in [1, 2, 2, 1, 1, 2] {
            assert!(stream.round(FLOOD_PAUSE, puts));
        }
    }

    #[test]
    fn the_sender_keeps_pausing_only_far_above_20_000_events_a_second() {
        assert_eq!(Stream::new(1).delayed_puts(), 0);
        assert!(Stream::new(20).delayed_puts() < 1500);
        assert!(Stream::new(40).delayed_puts() > 9_800);
    }
}
