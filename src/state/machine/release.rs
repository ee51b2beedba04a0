//! The releases of etcd, and whether each can share a cluster with stele.
//!
//! All members apply the same entries, so they must apply them in the same way. stele follows
//! etcd's newest patch releases. Earlier ones apply a few unusual requests differently, both from
//! stele and from those patches. An upgrade of etcd has the same risk as a move, so they cause only
//! a warning. `tests/mixed/old_patches.rs` shows each difference.

use std::fmt;

/// The first release of each line that applies all entries as stele does, in ascending order.
pub(crate) const LOWEST_SAFE: [Release; 3] = [
    Release::new(3, 5, 33),
    Release::new(3, 6, 14),
    Release::new(3, 7, 1),
];

/// Without a live key, etcd also hashes the compacted rows that it still has. Before this release, that
/// includes a deletion at the compacted revision, which only a database of a later release has.
pub(crate) const HASHES_EMPTY_STORE: Release = Release::new(3, 5, 16);

/// The requests that earlier patches apply differently, each with the patches that corrected it.
const CORRECTIONS: [(&str, &[Release]); 7] = [
    (
        "a put in a nested transaction during a NOSPACE alarm",
        &LOWEST_SAFE,
    ),
    (
        "changing a learner's peer URLs",
        &[Release::new(3, 5, 31), Release::new(3, 6, 12)],
    ),
    (
        "with authentication, a nested transaction, or a transaction, Lock, Campaign or Proclaim \
         whose user lacks the permission for a put's prev_kv or lease",
        &[Release::new(3, 5, 30), Release::new(3, 6, 11)],
    ),
    (
        "etcd's corruption check of a compacted store that has no keys left",
        &[HASHES_EMPTY_STORE],
    ),
    (
        "with authentication, changing users or roles just before a lease expires or root revokes it",
        &[Release::new(3, 5, 10)],
    ),
    (
        "granting a role an empty range of keys",
        &[Release::new(3, 5, 8)],
    ),
    (
        "using the simple token of a login on the other kind of member",
        &[Release::new(3, 5, 3)],
    ),
];

/// A release of etcd, such as 3.5.16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

/// What happens if a peer shares a cluster with stele.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compatibility {
    /// The peer panics on stele's first entry, and again after each restart.
    Harmed,
    /// The peer applies a few requests differently. If a client sends one, the members' data differ.
    AppliesDifferently {
        lowest_safe: Release,
    },
    Safe,
}

impl Release {
    pub(crate) const fn new(major: u32, minor: u32, patch: u32) -> Release {
        Release {
            major,
            minor,
            patch,
        }
    }

    /// Parses `3.5.16`. A suffix such as `-rc.1`, `-k3s1` or `+git` is ignored.
    pub(crate) fn parse(text: &str) -> Option<Release> {
        let numbers = text.split(['-', '+']).next()?.split('.');
        let numbers: Option<Vec<u32>> = numbers.map(|number| number.parse().ok()).collect();
        match numbers?[..] {
            [major, minor, patch] => Some(Release::new(major, minor, patch)),
            _ => None,
        }
    }

    /// The compatibility of a peer that reports this release. A peer that runs stele is always
    /// safe.
    ///
    /// stele reports a safe release at `/version` and in `Status`, so `runs_stele` may be false for
    /// those. In the header `X-Server-Version` it reports 3.7.0.
    pub(crate) fn compatibility(self, runs_stele: bool) -> Compatibility {
        if runs_stele {
            return Compatibility::Safe;
        }
        if self.line() < LOWEST_SAFE[0].line() {
            return Compatibility::Harmed;
        }
        match LOWEST_SAFE
            .into_iter()
            .find(|safe| safe.line() == self.line())
        {
            Some(lowest_safe) if self < lowest_safe => {
                Compatibility::AppliesDifferently { lowest_safe }
            }
            _ => Compatibility::Safe,
        }
    }

    /// Names the requests that this release applies differently, for a warning.
    pub(crate) fn differing_requests(self) -> String {
        let mut requests = Vec::new();
        for (request, patches) in CORRECTIONS {
            let corrected_in = patches.iter().find(|patch| patch.line() == self.line());
            if corrected_in.is_some_and(|&patch| self < patch) {
                requests.push(request);
            }
        }
        requests.join("; ")
    }

    /// The major and minor version.
    pub(crate) fn line(self) -> (u32, u32) {
        (self.major, self.minor)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_shown_without_its_suffix() {
        let release = Release::parse("3.5.32-k3s1").unwrap();
        assert_eq!(release.to_string(), "3.5.32");
    }

    #[test]
    fn each_line_has_its_lowest_safe_release() {
        let below = |minor, patch| Compatibility::AppliesDifferently {
            lowest_safe: Release::new(3, minor, patch),
        };
        for (text, expected) in [
            ("2.3.8", Compatibility::Harmed),
            ("3.4.45", Compatibility::Harmed),
            ("3.5.0", below(5, 33)),
            ("3.5.4", below(5, 33)),
            ("3.5.32-k3s1", below(5, 33)),
            ("3.5.33", Compatibility::Safe),
            ("3.6.13", below(6, 14)),
            ("3.6.14+git", Compatibility::Safe),
            ("3.7.0-rc.0", below(7, 1)),
            ("3.7.1", Compatibility::Safe),
            ("3.8.0-alpha.0", Compatibility::Safe),
        ] {
            let release = Release::parse(text).unwrap();
            assert_eq!(release.compatibility(false), expected, "{text}");
            assert_eq!(release.compatibility(true), Compatibility::Safe, "{text}");
        }
    }

    #[test]
    fn a_warning_names_only_the_requests_of_its_patch() {
        let topics = [
            "NOSPACE",
            "learner",
            "prev_kv",
            "no keys",
            "revokes",
            "empty range",
            "login",
        ];
        for (text, count) in [
            ("3.5.2", 7),
            ("3.5.3", 6),
            ("3.5.8", 5),
            ("3.5.10", 4),
            ("3.5.16", 3),
            ("3.5.30", 2),
            ("3.5.33", 0),
            ("3.6.0", 3),
            ("3.6.12", 1),
            ("3.7.0", 1),
            ("3.8.0", 0),
        ] {
            let requests = Release::parse(text).unwrap().differing_requests();
            let named = topics.into_iter().filter(|topic| requests.contains(topic));
            assert_eq!(Vec::from_iter(named), topics[..count], "{text}");
        }
    }

    #[test]
    fn a_warning_names_the_calls_that_put_a_key_with_a_lease_in_a_transaction() {
        let requests = Release::new(3, 5, 21).differing_requests();
        for call in ["Lock", "Campaign", "Proclaim"] {
            assert!(requests.contains(call), "{requests}");
        }
    }

    #[test]
    fn a_release_has_three_numbers() {
        for text in ["", "3.5", "3.5.x", "3.5.1.2", "not_decided"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }
}
