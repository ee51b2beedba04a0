//! An interval tree that finds all intervals containing a key. Each interval holds the *slots* of
//! its watchers: the numbers that identify them.
//!
//! It is a treap ordered by start and end. Each node knows the greatest end in its subtree, so a
//! search skips subtrees that end before the key. Equal intervals share a node. An insertion or
//! removal costs O(log n), and a search costs O(log n) per distinct interval found. Priorities are
//! random, so a client cannot choose ranges that unbalance the tree and cause deep recursion.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;

/// The keys in `[start, end)`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeySpan {
    pub(super) start: Bytes,
    pub(super) end: SpanEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SpanEnd {
    Before(Bytes),
    Open,
}

impl SpanEnd {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            SpanEnd::Before(end) => *key < **end,
            SpanEnd::Open => true,
        }
    }
}

/// A tree or subtree of intervals, each with the slots of its watchers.
#[derive(Default)]
pub(super) struct Spans(Option<Box<SpanNode>>);

struct SpanNode {
    span: KeySpan,
    slots: BTreeSet<u32>,
    priority: u32,
    /// The greatest end of this node and its descendants.
    max_end: SpanEnd,
    /// The left subtree has the intervals that sort before `span`, and the right one the others.
    children: [Spans; 2],
}

impl Spans {
    pub(super) fn insert(&mut self, span: &KeySpan, slot: u32) {
        let node = self.0.get_or_insert_with(|| {
            Box::new(SpanNode {
                span: span.clone(),
                slots: BTreeSet::new(),
                priority: rand::random(),
                max_end: span.end.clone(),
                children: Default::default(),
            })
        });
        if *span == node.span {
            node.slots.insert(slot);
            return;
        }
        let side = usize::from(*span > node.span);
        let subtree = &mut node.children[side];
        subtree.insert(span, slot);
        if let Some(mut child) = subtree.0.take_if(|child| child.priority > node.priority) {
            // Rotate the child up.
            *subtree = mem::take(&mut child.children[1 - side]);
            node.update_max_end();
            let parent = mem::replace(node, child);
            node.children[1 - side] = Spans(Some(parent));
        }
        node.update_max_end();
    }

    pub(super) fn remove(&mut self, span: &KeySpan, slot: u32) {
        let Some(node) = &mut self.0 else { return };
        if *span != node.span {
            node.children[usize::from(*span > node.span)].remove(span, slot);
            node.update_max_end();
        } else if node.slots.remove(&slot) && node.slots.is_empty() {
            let [left, right] = mem::take(&mut node.children);
            *self = left.join(right);
        }
    }

    /// Calls `visit` with the slots of every interval that contains `key`.
    pub(super) fn visit(&self, key: &[u8], visit: &mut impl FnMut(u32)) {
        let Some(node) = self.0.as_ref().filter(|node| node.max_end.is_after(key)) else {
            return;
        };
        let [left, right] = &node.children;
        left.visit(key, visit);
        if *node.span.start <= *key {
            if node.span.end.is_after(key) {
                node.slots.iter().for_each(|slot| visit(*slot));
            }
            right.visit(key, visit);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Joins two trees. Every interval of `self` must sort before every interval of `greater`.
    fn join(self, greater: Spans) -> Spans {
        let mut root = match (self.0, greater.0) {
            (None, only) | (only, None) => return Spans(only),
            (Some(mut left), Some(right)) if left.priority > right.priority => {
                left.children[1] = mem::take(&mut left.children[1]).join(Spans(Some(right)));
                left
            }
            (left, Some(mut right)) => {
                right.children[0] = Spans(left).join(mem::take(&mut right.children[0]));
                right
            }
        };
        root.update_max_end();
        Spans(Some(root))
    }
}

impl SpanNode {
    /// Recomputes `max_end`. The children's `max_end` must be up to date.
    fn update_max_end(&mut self) {
        let children = self.children.iter().flat_map(|child| &child.0);
        let ends = children.map(|child| &child.max_end);
        self.max_end = ends.fold(&self.span.end, Ord::max).clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that no node has a higher priority than its parent, and counts the nodes.
    fn count_below(tree: &Spans, parent_priority: u32) -> usize {
        let Some(node) = &tree.0 else { return 0 };
        assert!(node.priority <= parent_priority);

        let [left, right] = &node.children;
        1 + count_below(left, node.priority) + count_below(right, node.priority)
    }

    /// That order keeps the tree shallow, whichever ranges a client chooses.
    #[test]
    fn insertions_and_removals_keep_the_order_of_priorities() {
        let span = |number: u8| KeySpan {
            start: vec![number].into(),
            end: SpanEnd::Open,
        };
        let mut tree = Spans::default();
        for number in 0..200 {
            tree.insert(&span(number), 0);
        }
        assert_eq!(count_below(&tree, u32::MAX), 200);

        for number in (0..200).step_by(2) {
            tree.remove(&span(number), 0);
        }
        assert_eq!(count_below(&tree, u32::MAX), 100);
    }
}
