//! Puts a role's permissions into the order that etcd gives them.
//!
//! etcd appends a new permission and calls Go's `sort.Sort`, which is not stable. The order of
//! permissions with the same start key decides which of them a later grant replaces (AUT-19), so a
//! member beside etcd needs the same order. `sort.Sort` has been a pattern-defeating quicksort
//! since Go 1.19, and is deterministic. This file makes the same swaps, but only for etcd's input:
//! a sorted list with one more item at its end.

use std::ops::Range;

/// Go sorts a list of up to this length by insertion, which is stable.
const SHORT: usize = 12;

/// From this length on, Go moves a single misplaced item to its place, which is stable too.
const LONG: usize = 50;

/// Adds `item` to the sorted `items`.
pub(super) fn insert<T, K: Ord>(items: &mut Vec<T>, item: T, key: impl Fn(&T) -> &K) {
    items.push(item);
    let len = items.len();
    let mut list = GoList { items, key };
    match len {
        LONG.. => list.sort_stably(0..len),
        _ => list.sort(0..len, len.ilog2() + 1),
    }
}

struct GoList<'a, T, F> {
    items: &'a mut [T],
    key: F,
}

impl<T, K: Ord, F: Fn(&T) -> &K> GoList<'_, T, F> {
    fn key(&self, index: usize) -> &K {
        (self.key)(&self.items[index])
    }

    fn sort_stably(&mut self, part: Range<usize>) {
        let key = &self.key;
        self.items[part].sort_by(|left, right| key(left).cmp(key(right)));
    }

    /// Falls back to a heapsort after `chances` lopsided splits.
    fn sort(&mut self, mut part: Range<usize>, mut chances: u32) {
        let (mut was_lopsided, mut was_in_order) = (false, true);
        while part.len() > SHORT {
            if chances == 0 {
                return self.heapsort(part);
            }
            if was_lopsided {
                self.shuffle_middle(&part);
                chances -= 1;
            }
            let is_sorted = self.items[part.clone()].is_sorted_by_key(&self.key);
            if is_sorted && was_in_order && !was_lopsided {
                return;
            }
            let mut samples = [1, 2, 3].map(|quarter| part.start + part.len() / 4 * quarter);
            samples.sort_by_key(|index| self.key(*index));
            self.items.swap(part.start, samples[1]);
            if part.start > 0 && self.key(part.start - 1) >= self.key(part.start) {
                // No item of the part is less than the pivot. Those equal to it go first, and stay.
                part.start = self.split(&part, K::le).0;
                continue;
            }
            let (greater, swaps) = self.split(&part, K::lt);
            self.items.swap(part.start, greater - 1);
            let (left, right) = (part.start..greater - 1, greater..part.end);
            // Go counts the pivot as part of the right side.
            let (left_len, right_len) = (left.len(), right.len() + 1);
            was_lopsided = left_len.min(right_len) < part.len() / 8;
            was_in_order = swaps == 0;
            let (shorter, longer) = match left_len < right_len {
                true => (left, right),
                false => (right, left),
            };
            self.sort(shorter, chances);
            part = longer;
        }
        self.sort_stably(part);
    }

    /// Splits the items after the part's first one, the pivot, by swapping misplaced pairs from
    /// both ends. Returns where the right side begins, and the number of swaps.
    fn split(&mut self, part: &Range<usize>, is_left: fn(&K, &K) -> bool) -> (usize, usize) {
        let (mut open, mut swaps) = (part.start + 1..part.end, 0);
        while !open.is_empty() {
            let belongs_left = |index| is_left(self.key(index), self.key(part.start));
            if belongs_left(open.start) {
                open.start += 1;
            } else if belongs_left(open.end - 1) {
                self.items.swap(open.start, open.end - 1);
                swaps += 1;
            } else {
                open.end -= 1;
            }
        }
        (open.start, swaps)
    }

    /// Swaps three items in the middle with others. A xorshift generator picks those, and its seed
    /// is the part's length.
    fn shuffle_middle(&mut self, part: &Range<usize>) {
        let len = part.len();
        let (mut state, middle) = (len as u64, part.start + len / 4 * 2);
        for index in middle - 1..=middle + 1 {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            let other = (state % (2 << len.ilog2())) as usize % len;
            self.items.swap(index, part.start + other);
        }
    }

    fn heapsort(&mut self, part: Range<usize>) {
        for top in part.clone().rev() {
            self.sink(&part, top);
        }
        for end in part.clone().rev() {
            self.items.swap(part.start, end);
            self.sink(&(part.start..end), part.start);
        }
    }

    /// Moves an item down the heap until none of its children is greater.
    fn sink(&mut self, heap: &Range<usize>, index: usize) {
        let first_child = 2 * index - heap.start + 1;
        let mut greatest = index;
        for child in first_child..heap.end.min(first_child + 2) {
            if self.key(greatest) < self.key(child) {
                greatest = child;
            }
        }
        if greatest != index {
            self.items.swap(index, greatest);
            self.sink(heap, greatest);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns random numbers below a bound. A Go program can easily draw the same numbers.
    pub(crate) fn numbers() -> impl FnMut(u64) -> u64 {
        let mut state = 1_u64;
        move |bound| {
            state = state.wrapping_mul(6_364_136_223_846_793_005);
            state = state.wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        }
    }

    /// The digest is that of the same loop with `sort.Sort` of Go 1.26.
    #[test]
    fn equal_keys_get_the_same_order_as_in_go() {
        let (mut next, mut digest) = (numbers(), 0_u64);
        for _ in 0..3000 {
            let (keys, mut items) = (2 + next(12), Vec::new());
            for id in 0..55 {
                insert(&mut items, (next(keys).min(next(keys)), id), |item| &item.0);
                for (_, id) in &items {
                    digest = digest.wrapping_mul(31).wrapping_add(*id);
                }
            }
        }
        assert_eq!(digest, 14_019_677_231_832_607_404);
    }

    /// The order is that of the heapsort in Go 1.26.
    #[test]
    fn the_last_resort_gives_the_same_order_as_in_go() {
        let mut items: Vec<(u8, u8)> = (0..16).map(|id| (id * 7 % 3, id)).collect();
        let mut list = GoList {
            items: &mut items,
            key: first,
        };
        list.sort(1..16, 0);
        let ids: Vec<u8> = items.iter().map(|item| item.1).collect();
        assert_eq!(ids, [0, 9, 6, 15, 3, 12, 7, 13, 10, 4, 1, 14, 11, 5, 8, 2]);
    }

    fn first(pair: &(u8, u8)) -> &u8 {
        &pair.0
    }
}
