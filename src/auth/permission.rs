//! What users may do with keys: the one place that answers whether a range
//! lies within a user's ranges.
//!
//! Owns [`Permissions`], an immutable picture of who may what as of one auth
//! revision, made by the [table](super::table) with each change and read by
//! everybody without locks. It is pure: no clock, no storage, no tokens.
//!
//! A user's permissions are united over all its roles when they change, so
//! that a question is a binary search. Ranges that touch are one: `[a, b)` and
//! `[b, c)` permit `[a, c)` (AUT-29).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{Permission, Role};

/// The role that may everything (AUT-28).
pub const ROOT: &str = "root";

/// What is to be done with a range of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Range, compare and watch.
    Read,
    /// Put and delete.
    Write,
}

/// Who may what, as of one auth revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<Arc<str>, Arc<UserPermissions>>,
}

/// Nobody has changed anything yet: auth is off (AUT-1), the revision 1 (AUT-6).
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
    /// Whether permissions are asked for at all.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision, which rises with every change of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// `None` when there is no such user.
    pub fn user(&self, name: &str) -> Option<&UserPermissions> {
        self.users.get(name).map(AsRef::as_ref)
    }

    /// The name as it is kept here, shared by all that act in it.
    pub fn name(&self, name: &str) -> Option<Arc<str>> {
        let (name, _) = self.users.get_key_value(name)?;
        Some(name.clone())
    }
}

/// What the roles of a user permit, taken together.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UserPermissions {
    /// Sorted.
    roles: Vec<String>,
    reads: Ranges,
    writes: Ranges,
}

impl UserPermissions {
    /// `roles` are the names of a user's roles, sorted, and `find` knows those
    /// that exist: the role `root` need not.
    pub(super) fn unite<'a>(roles: &[String], find: impl Fn(&str) -> Option<&'a Role>) -> Self {
        let found = roles.iter().filter_map(|name| find(name));
        let permissions: Vec<&Permission> = found.flat_map(|role| &role.key_permission).collect();
        let united = |refused: Type| {
            let granted = permissions
                .iter()
                .filter(|each| Type::try_from(each.perm_type).is_ok_and(|kind| kind != refused));
            Ranges::unite(granted.map(|each| Range::of(&each.key, &each.range_end)))
        };
        UserPermissions {
            roles: roles.to_vec(),
            reads: united(Type::Write),
            writes: united(Type::Read),
        }
    }

    /// Whether the user may everything.
    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    /// Whether the role was granted to the user.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles
            .binary_search_by(|each| each.as_str().cmp(role))
            .is_ok()
    }

    /// Whether all of the range may be accessed. `range_end` is as on the wire:
    /// empty for the one key, a single zero byte for all keys from `key` on.
    pub fn permits(&self, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        self.is_root() || self.ranges(access).cover(key, range_end)
    }

    /// For a permitted `key`, the next key that is not permitted. `None`: there is none.
    pub(super) fn next_forbidden(&self, access: Access, key: &[u8]) -> Option<&[u8]> {
        match &self.ranges(access).last_starting_by(key)?.end {
            End::Before(end) if !self.is_root() => Some(end),
            End::Before(_) | End::Open => None,
        }
    }

    fn ranges(&self, access: Access) -> &Ranges {
        match access {
            Access::Read => &self.reads,
            Access::Write => &self.writes,
        }
    }
}

/// Where a range ends. Ordered: an open end comes after every key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// The first key that is not part of it.
    Before(Box<[u8]>),
    Open,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    start: Box<[u8]>,
    end: End,
}

impl Range {
    fn of(key: &[u8], range_end: &[u8]) -> Range {
        let end = match range_end {
            // The next key there can be.
            [] => End::Before([key, &[0]].concat().into()),
            [0] => End::Open,
            end => End::Before(end.into()),
        };
        Range {
            start: key.into(),
            end,
        }
    }
}

/// Ranges in the order of their keys, of which no two overlap or touch.
#[derive(Debug, Default, PartialEq, Eq)]
struct Ranges(Vec<Range>);

impl Ranges {
    fn unite(ranges: impl Iterator<Item = Range>) -> Ranges {
        let mut sorted: Vec<Range> = ranges.collect();
        sorted.sort_unstable();
        let mut united: Vec<Range> = Vec::with_capacity(sorted.len());
        for range in sorted {
            match united.last_mut() {
                Some(last) if last.reaches(&range.start) => {
                    if range.end > last.end {
                        last.end = range.end;
                    }
                }
                _ => united.push(range),
            }
        }
        united.shrink_to_fit();
        Ranges(united)
    }

    /// The only range that can contain `key`.
    fn last_starting_by(&self, key: &[u8]) -> Option<&Range> {
        let after = self.0.partition_point(|range| *range.start <= *key);
        self.0[..after].last()
    }

    /// Whether all of a range lies in one of these. A range that ends before it
    /// begins is empty, and is taken for its first key, as etcd does.
    fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(range) = self.last_starting_by(key) else {
            return false;
        };
        let End::Before(end) = &range.end else {
            return true;
        };
        match range_end {
            [] => *key < **end,
            [0] => false,
            wanted => *key < **end && *wanted <= **end,
        }
    }
}

impl Range {
    /// Whether nothing lies between its end and `key`.
    fn reaches(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Before(end) => *key <= **end,
            End::Open => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn permission(kind: Type, key: &[u8], range_end: &[u8]) -> Permission {
        Permission {
            perm_type: kind.into(),
            key: Bytes::copy_from_slice(key),
            range_end: Bytes::copy_from_slice(range_end),
        }
    }

    fn role(permissions: &[(Type, &str, &str)]) -> Role {
        let permissions = permissions.iter();
        Role {
            name: Bytes::new(),
            key_permission: permissions
                .map(|(kind, key, end)| permission(*kind, key.as_bytes(), end.as_bytes()))
                .collect(),
        }
    }

    fn user(roles: &[(&str, Role)]) -> UserPermissions {
        let names: Vec<String> = roles.iter().map(|(name, _)| (*name).to_owned()).collect();
        UserPermissions::unite(&names, |name| {
            let mut roles = roles.iter();
            roles.find(|(each, _)| *each == name).map(|(_, role)| role)
        })
    }

    #[test]
    fn touching_ranges_of_several_roles_are_one() {
        let user = user(&[
            (
                "one",
                role(&[(Type::Read, "a", "b"), (Type::Read, "k", "l")]),
            ),
            (
                "two",
                role(&[(Type::Readwrite, "b", "c"), (Type::Read, "l", "")]),
            ),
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
        let user = user(&[(
            "one",
            role(&[(Type::Write, "b", "\0"), (Type::Write, "a", "")]),
        )]);
        let writes = |key: &[u8], end: &[u8]| user.permits(Access::Write, key, end);
        assert!(writes(b"b", b"\0") && writes(b"\xff\xff", b"\0") && writes(b"c", b"\xff"));
        assert!(!writes(b"a", b"\0") && !writes(b"a\0", b"") && writes(b"a", b""));
        assert!(!user.permits(Access::Read, b"b", b""));
    }

    #[test]
    fn root_may_everything_without_a_stored_role() {
        let root = UserPermissions::unite(&[ROOT.to_owned()], |_| None);
        assert!(root.is_root());
        assert!(root.permits(Access::Read, b"\0", b"\0") && root.permits(Access::Write, b"a", b""));
    }

    /// Keys over two letters, up to three long, stand for all keys.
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
        /// A range is covered exactly when every key in it is permitted by some
        /// permission of its own.
        #[test]
        fn covers_what_its_parts_cover(
            granted in proptest::collection::vec((key(), range_end()), 0..6),
            (asked, end) in (key(), range_end()),
        ) {
            let ranges = Ranges::unite(granted.iter().map(|(key, end)| Range::of(key, end)));
            // One longer than any bound, so that every gap has a key in it.
            let mut keys: Vec<Vec<u8>> = vec![vec![]];
            for _ in 0..4 {
                let longer = keys.iter().flat_map(|key| {
                    [0, b'a', b'b', b'c'].map(|letter| [key.as_slice(), &[letter]].concat())
                });
                keys = keys.iter().cloned().chain(longer).collect();
            }
            keys.retain(|key| !key.is_empty() && holds(&asked, &end, key));
            // An empty range is taken for its first key.
            keys.push(asked.clone());
            let expected = keys.iter().all(|key| {
                granted.iter().any(|(start, end)| holds(start, end, key))
            });
            prop_assert_eq!(ranges.cover(&asked, &end), expected);
        }
    }
}
