//! Decides whether a user's permissions cover a range of keys.
//!
//! [`Permissions`] is an immutable view of all users' access at one auth revision. The
//! [table](super::table) publishes a new one after each change, so readers need no lock. This file
//! uses no clock, storage or tokens.
//!
//! The ranges of a user's roles are merged whenever they change, so a check is one binary search.
//! Adjacent ranges merge too: `[a, b)` and `[b, c)` permit `[a, c)` (AUT-29).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::etcd_tree::{EtcdTree, TreeOrder};
use super::range::{PermittedEnd, PermittedRange};
use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{Permission, Role};

/// The role that has every permission (AUT-28).
pub const ROOT: &str = "root";

/// The kind of access that an operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Range, compare and watch.
    Read,
    /// Put and delete.
    Write,
}

/// The permissions of all users at one auth revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<Bytes, Arc<UserPermissions>>,
}

/// A new cluster has auth disabled (AUT-1) and auth revision 1 (AUT-6).
impl Default for Permissions {
    fn default() -> Permissions {
        Permissions {
            is_enabled: false,
            revision: 1,
            users: BTreeMap::new(),
        }
    }
}

impl Permissions {
    /// Whether auth is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision, which rises with every change of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn user(&self, name: &str) -> Option<&UserPermissions> {
        self.user_by_bytes(name.as_bytes())
    }

    /// Also finds a user whose name is not UTF-8.
    pub(super) fn user_by_bytes(&self, name: &[u8]) -> Option<&UserPermissions> {
        self.users.get(name).map(AsRef::as_ref)
    }
}

/// The union of the permissions of a user's roles.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UserPermissions {
    /// The names of the user's roles, sorted.
    roles: Vec<Bytes>,
    reads: PermittedRanges,
    writes: PermittedRanges,
}

impl UserPermissions {
    /// Merges the permissions of `roles`, which must be sorted. `find` looks up a role by name. The
    /// role `root` can be granted even if it was never created.
    pub(super) fn merge<'a>(roles: &[Bytes], find: impl Fn(&[u8]) -> Option<&'a Role>) -> Self {
        let found = roles.iter().filter_map(|name| find(name));
        let permissions: Vec<&Permission> = found.flat_map(|role| &role.key_permission).collect();
        let merged = |refused: Type| {
            let granted = permissions
                .iter()
                .filter(|each| Type::try_from(each.perm_type).is_ok_and(|kind| kind != refused));
            PermittedRanges::merge(
                granted.map(|each| PermittedRange::of(&each.key, &each.range_end)),
            )
        };
        UserPermissions {
            roles: roles.to_vec(),
            reads: merged(Type::Write),
            writes: merged(Type::Read),
        }
    }

    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    pub fn has_role(&self, role: &str) -> bool {
        self.roles
            .binary_search_by(|each| each[..].cmp(role.as_bytes()))
            .is_ok()
    }

    /// Whether the user may access the whole range. As in etcd's API, an empty `range_end` means
    /// just `key`, and a single zero byte means all keys from `key` on.
    pub fn permits(&self, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        self.is_root() || self.ranges(access).cover(key, range_end)
    }

    /// Whether the range is inverted, and etcd with this order of its tree refuses it.
    pub(super) fn etcd_refuses(
        &self,
        order: TreeOrder,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> bool {
        if matches!(range_end, [] | [0]) || key <= range_end || self.is_root() {
            return false;
        }
        let ranges = self.ranges(access);
        let tree =
            ranges.trees[order as usize].get_or_init(|| EtcdTree::of(&ranges.granted, order));
        !tree.permits_inverted(key, range_end)
    }

    /// Given a permitted `key`, returns the next key that is not permitted, if any.
    pub(super) fn next_forbidden(&self, access: Access, key: &[u8]) -> Option<&[u8]> {
        match &self.ranges(access).last_starting_by(key)?.end {
            PermittedEnd::Before(end) if !self.is_root() => Some(end),
            PermittedEnd::Before(_) | PermittedEnd::Open => None,
        }
    }

    fn ranges(&self, access: Access) -> &PermittedRanges {
        match access {
            Access::Read => &self.reads,
            Access::Write => &self.writes,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct PermittedRanges {
    /// Sorted ranges that neither overlap nor touch.
    merged: Vec<PermittedRange>,
    /// The ranges as the roles list them.
    granted: Vec<PermittedRange>,
    /// `granted` in each [`TreeOrder`]. A tree is built for the first inverted range.
    trees: [OnceLock<EtcdTree>; 2],
}

impl PermittedRanges {
    fn merge(ranges: impl Iterator<Item = PermittedRange>) -> PermittedRanges {
        let granted: Vec<PermittedRange> = ranges.collect();
        let mut sorted = granted.clone();
        sorted.sort_unstable();
        sorted.dedup_by(|next, last| {
            let touches = match &last.end {
                PermittedEnd::Before(end) => next.start <= *end,
                PermittedEnd::Open => true,
            };
            if touches && next.end > last.end {
                last.end = next.end.clone();
            }
            touches
        });
        sorted.shrink_to_fit();
        PermittedRanges {
            merged: sorted,
            granted,
            trees: Default::default(),
        }
    }

    /// The last range that starts at or before `key`. No other range can contain `key`.
    fn last_starting_by(&self, key: &[u8]) -> Option<&PermittedRange> {
        let after = self.merged.partition_point(|range| *range.start <= *key);
        self.merged[..after].last()
    }

    /// Whether one of the ranges contains the whole given range. A range that ends before it
    /// begins is checked as the single key `key`. etcd may still refuse it; see [`EtcdTree`].
    fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(range) = self.last_starting_by(key) else {
            return false;
        };
        let PermittedEnd::Before(end) = &range.end else {
            return true;
        };
        match range_end {
            [] => *key < **end,
            [0] => false,
            wanted => *key < **end && *wanted <= **end,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A user with the given permissions, each in the named role.
    fn user(grants: &[(&str, Type, &'static str, &'static str)]) -> UserPermissions {
        let mut roles = BTreeMap::<Bytes, Role>::new();
        for &(name, kind, key, range_end) in grants {
            let role = roles.entry(name.to_owned().into()).or_default();
            role.key_permission.push(Permission {
                perm_type: kind.into(),
                key: key.into(),
                range_end: range_end.into(),
            });
        }
        let names: Vec<_> = roles.keys().cloned().collect();
        UserPermissions::merge(&names, |name| roles.get(name))
    }

    #[test]
    fn touching_ranges_of_several_roles_are_one() {
        let user = user(&[
            ("one", Type::Read, "a", "b"),
            ("one", Type::Read, "k", "l"),
            ("two", Type::Readwrite, "b", "c"),
            ("two", Type::Read, "l", ""),
        ]);
        let reads =
            |key: &str, end: &str| user.permits(Access::Read, key.as_bytes(), end.as_bytes());
        assert!(reads("a", "c") && reads("aa", "bb") && reads("k", "l\0"));
        assert!(!reads("a", "c\0") && !reads("c", "") && !reads("k", "l\0\0"));
        assert!(!reads("a", "l") && !reads("a", "\0") && !reads("A", ""));
        assert!(user.permits(Access::Write, b"b", b"c"));
        assert!(!user.permits(Access::Write, b"a", b"c"));
        assert!(user.has_role("one") && !user.has_role("three") && !user.is_root());
    }

    #[test]
    fn an_open_range_needs_an_open_permission() {
        let user = user(&[("r", Type::Write, "b", "\0"), ("r", Type::Write, "a", "")]);
        let writes = |key: &[u8], end: &[u8]| user.permits(Access::Write, key, end);
        assert!(writes(b"b", b"\0") && writes(b"\xff\xff", b"\0") && writes(b"c", b"\xff"));
        assert!(!writes(b"a", b"\0") && !writes(b"a\0", b"") && writes(b"a", b""));
        assert!(!user.permits(Access::Read, b"b", b""));
    }

    #[test]
    fn root_has_all_permissions_without_a_stored_role() {
        let root = UserPermissions::merge(&[ROOT.into()], |_| None);
        assert!(root.is_root());
        assert!(root.permits(Access::Read, b"\0", b"\0") && root.permits(Access::Write, b"a", b""));
    }

    /// Short keys from an alphabet of three bytes, so that ranges often overlap or touch.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(proptest::sample::select(vec![0, b'a', b'b']), 1..4)
    }

    fn range_end() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![Just(Vec::new()), Just(vec![0]), key()]
    }

    fn holds(key: &[u8], range_end: &[u8], asked: &[u8]) -> bool {
        match range_end {
            [] => asked == key,
            [0] => key <= asked,
            end => key <= asked && asked < end,
        }
    }

    proptest! {
        /// The merged ranges cover a range exactly when each of its keys is in a granted range.
        #[test]
        fn covers_what_its_parts_cover(
            granted in proptest::collection::vec((key(), range_end()), 0..6),
            (asked, end) in (key(), range_end()),
        ) {
            let ranges = PermittedRanges::merge(granted.iter().map(|(key, end)| PermittedRange::of(key, end)));
            // Generate keys up to one byte longer than any range bound, so that every gap between
            // ranges contains a generated key.
            let mut keys: Vec<Vec<u8>> = vec![vec![]];
            for _ in 0..4 {
                let longer = keys.iter().flat_map(|key| {
                    [0, b'a', b'b', b'c'].map(|letter| [key.as_slice(), &[letter]].concat())
                });
                keys = keys.iter().cloned().chain(longer).collect();
            }
            keys.retain(|key| !key.is_empty() && holds(&asked, &end, key));
            // An empty range is checked as its start key.
            keys.push(asked.clone());
            let expected = keys.iter().all(|key| {
                granted.iter().any(|(start, end)| holds(start, end, key))
            });
            prop_assert_eq!(ranges.cover(&asked, &end), expected);
        }
    }
}
