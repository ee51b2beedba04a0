//! Predicts whether etcd permits an *inverted* range, which is a range that ends before it begins.
//!
//! etcd keeps a user's ranges in a red-black tree (pkg/adt/interval_tree.go). For an inverted range
//! it looks for a node that contains the start key. But it does not look below a node that lies
//! between the two bounds, so the answer depends on the tree's shape. An inverted range selects no
//! keys, but the answer decides whether the writes of the same transaction happen. This file builds
//! a tree of the same shape.

use super::range::{PermittedEnd, PermittedRange};

/// How a release of etcd orders the nodes of its tree. Equal nodes keep their order of insertion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TreeOrder {
    /// Before 3.7.
    ByStart,
    /// From 3.7 on.
    ByStartAndEnd,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EtcdTree(Option<Box<TreeNode>>);

#[derive(Debug, PartialEq, Eq)]
struct TreeNode {
    range: PermittedRange,
    is_red: bool,
    /// The left and the right subtree.
    children: [EtcdTree; 2],
}

impl EtcdTree {
    /// `ranges` must be in etcd's order of insertion: role by role, each as it is stored.
    pub(super) fn of(ranges: &[PermittedRange], order: TreeOrder) -> EtcdTree {
        let mut tree = EtcdTree::default();
        for range in ranges {
            tree.insert(range, order);
            tree.root().is_red = false;
        }
        tree
    }

    /// Whether etcd finds a node that contains `key`. `range_end` must not be greater than `key`.
    pub(super) fn permits_inverted(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(node) = &self.0 else {
            return false;
        };
        let start = &*node.range.start;
        let below = |child: &EtcdTree| child.permits_inverted(key, range_end);
        match &node.range.end {
            _ if key < start => below(&node.children[0]),
            PermittedEnd::Before(end) if **end <= *key => {
                start < range_end && node.children.iter().any(below)
            }
            PermittedEnd::Before(_) | PermittedEnd::Open => true,
        }
    }

    /// The textbook insertion. A red node with a red child is repaired by that node's parent.
    fn insert(&mut self, range: &PermittedRange, order: TreeOrder) {
        let Some(node) = &mut self.0 else {
            self.0 = Some(Box::new(TreeNode {
                range: range.clone(),
                is_red: true,
                children: Default::default(),
            }));
            return;
        };
        let side = usize::from(match order {
            TreeOrder::ByStart => range.start >= node.range.start,
            TreeOrder::ByStartAndEnd => *range >= node.range,
        });
        let child = &mut node.children[side];
        child.insert(range, order);
        let red_grandchild = child.root().children.iter().position(EtcdTree::is_red);
        let Some(grandchild) = red_grandchild.filter(|_| child.is_red()) else {
            return;
        };
        node.is_red = true;
        if node.children[1 - side].is_red() {
            for child in &mut node.children {
                child.root().is_red = false;
            }
            return;
        }
        if grandchild != side {
            node.children[side].lift(grandchild);
        }
        self.lift(side);
        self.root().is_red = false;
    }

    /// Rotates the tree, so that the child on this side becomes the root.
    fn lift(&mut self, side: usize) {
        let mut lifted = std::mem::take(&mut self.root().children[side]);
        let inner = &mut lifted.root().children[1 - side];
        self.root().children[side] = std::mem::take(inner);
        *inner = std::mem::take(self);
        *self = lifted;
    }

    fn root(&mut self) -> &mut TreeNode {
        self.0.as_mut().expect("the caller has inserted a node")
    }

    fn is_red(&self) -> bool {
        self.0.as_ref().is_some_and(|node| node.is_red)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::auth::go_sort::tests::numbers;

    /// The digests are those of the same loop with the trees of etcd 3.6.14 and 3.7.4.
    #[test]
    fn inverted_ranges_get_the_same_answers_as_in_etcd() {
        for (order, expected) in [
            (TreeOrder::ByStart, 8_854_560_279_250_627_924),
            (TreeOrder::ByStartAndEnd, 12_371_052_031_518_943_971),
        ] {
            let (mut numbers, mut digest) = (numbers(), 0_u64);
            let mut next = |bound| u8::try_from(numbers(bound)).unwrap();
            for _ in 0..2000 {
                let mut ranges = Vec::new();
                for _ in 0..next(30) {
                    let key = 1 + next(12);
                    let end = key + 1 + next(8).min(next(8));
                    ranges.push(PermittedRange::of(&[key], &[end]));
                }
                let tree = EtcdTree::of(&ranges, order);
                for _ in 0..10 {
                    let end = 1 + next(12);
                    let is_permitted = tree.permits_inverted(&[end + next(8)], &[end]);
                    digest = digest.wrapping_mul(31).wrapping_add(is_permitted.into());
                }
            }
            assert_eq!(digest, expected, "{order:?}");
        }
    }
}
