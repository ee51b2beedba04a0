//! Splits a response into non-empty fragments that are smaller than a limit (WAT-31, WAT-32).
//!
//! A single event is never split, even if it is larger. All fragments have the whole response's
//! header, because clientv3 joins them under the header of the first.

use prost::Message as _;

use crate::api::rpc::responses::field_bytes;
use crate::proto::etcdserverpb::WatchResponse;

/// The encoded size of `fragment: true`.
const FLAG_BYTES: usize = 2;

/// The number of a fragment's events, and their encoded size.
#[derive(Clone, Copy, Default)]
pub(super) struct Fragment {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

/// Finds the fragments from the lengths of the events.
pub(super) struct Fragmenter {
    /// The size of the response without events.
    empty_bytes: usize,
    limit_bytes: usize,
    whole: Fragment,
    fragments: Vec<Fragment>,
}

impl Fragmenter {
    /// `empty` is the response without its events.
    pub(super) fn new(empty: &WatchResponse, limit_bytes: usize) -> Fragmenter {
        Fragmenter {
            empty_bytes: empty.encoded_len(),
            limit_bytes,
            whole: Fragment::default(),
            fragments: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, event_len: usize) {
        let bytes = field_bytes(event_len);
        self.whole.add(bytes);
        let overhead_bytes = self.empty_bytes + FLAG_BYTES;
        match self.fragments.last_mut() {
            Some(last) if overhead_bytes + last.bytes + bytes < self.limit_bytes => last.add(bytes),
            _ => self.fragments.push(Fragment { events: 1, bytes }),
        }
    }

    /// Returns at least one fragment.
    pub(super) fn finish(self) -> Vec<Fragment> {
        if self.whole.events < 2 || self.empty_bytes + self.whole.bytes < self.limit_bytes {
            return vec![self.whole];
        }
        self.fragments
    }
}

impl Fragment {
    fn add(&mut self, event_bytes: usize) {
        self.events += 1;
        self.bytes += event_bytes;
    }
}

/// Splits a response whose events are in memory.
pub(super) fn cut(mut response: WatchResponse, limit_bytes: usize) -> Vec<WatchResponse> {
    let events = std::mem::take(&mut response.events);
    let mut fragmenter = Fragmenter::new(&response, limit_bytes);
    for event in &events {
        fragmenter.add(event.len());
    }
    let mut events = events.into_iter();
    let mut parts = Vec::new();
    for fragment in fragmenter.finish() {
        parts.push(WatchResponse {
            events: events.by_ref().take(fragment.events).collect(),
            fragment: events.len() > 0,
            ..response.clone()
        });
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::ResponseHeader;

    fn response(sizes: &[usize]) -> WatchResponse {
        WatchResponse {
            header: Some(ResponseHeader::default()),
            watch_id: 7,
            events: sizes.iter().map(|size| vec![1; *size].into()).collect(),
            ..WatchResponse::default()
        }
    }

    fn counts(parts: &[WatchResponse]) -> Vec<usize> {
        parts.iter().map(|part| part.events.len()).collect()
    }

    #[test]
    fn small_or_single_responses_stay_whole() {
        let whole = response(&[100, 100]);
        let limit = whole.encoded_len();
        assert_eq!(counts(&cut(whole.clone(), limit + 1)), [2]);
        assert_eq!(counts(&cut(whole, limit)), [1, 1]);
        assert_eq!(cut(response(&[5000]), 100), [response(&[5000])]);
        assert_eq!(cut(response(&[]), 1), [response(&[])]);
    }

    #[test]
    fn parts_are_below_the_limit_and_complete() {
        let sizes = [300, 300, 300, 2000, 10, 10, 400, 500, 1];
        let limit = 900;
        let parts = cut(response(&sizes), limit);
        let mut events = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            assert_eq!(part.fragment, index + 1 < parts.len());
            assert_eq!((part.watch_id, part.header), (7, response(&[]).header));
            assert!(part.encoded_len() < limit || part.events.len() == 1);
            events.extend(part.events.iter().cloned());
        }
        assert_eq!(events, response(&sizes).events);
        assert_eq!(counts(&parts), [2, 1, 1, 3, 2]);
    }
}
