//! The releases of etcd, and whether each can share a cluster with stele.
//!
//! All members apply the same entries, so they must apply them in the same way. stele follows
//! etcd's newest patch releases. Earlier ones accept some writes that stele refuses: a put in a
//! nested transaction during a NOSPACE alarm, or a put with `prev_kv` by a write-only user.

use std::fmt;

/// The lowest safe release of each line that can share a cluster with stele, in ascending order.
pub const LOWEST_SAFE: [Release; 3] = [
    Release::new(3, 5, 33),
    Release::new(3, 6, 14),
    Release::new(3, 7, 1),
];

/// A release of etcd, such as 3.5.16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

/// What happens if a peer shares a cluster with stele.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compatibility {
    /// The peer panics on stele's first entry, and again after each restart.
    Harmed,
    /// The peer applies some entries differently, so acknowledged writes can get lost.
    AppliesDifferently {
        lowest_safe: Release,
    },
    Safe,
}

impl Release {
    pub const fn new(major: u32, minor: u32, patch: u32) -> Release {
        Release {
            major,
            minor,
            patch,
        }
    }

    /// Parses `3.5.16`. A suffix such as `-rc.1`, `-k3s1` or `+git` is ignored.
    pub fn parse(text: &str) -> Option<Release> {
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
    pub fn compatibility(self, runs_stele: bool) -> Compatibility {
        let line = |release: Release| (release.major, release.minor);
        if runs_stele {
            return Compatibility::Safe;
        }
        if line(self) < line(LOWEST_SAFE[0]) {
            return Compatibility::Harmed;
        }
        match LOWEST_SAFE
            .into_iter()
            .find(|&safe| line(safe) == line(self))
        {
            Some(lowest_safe) if self < lowest_safe => {
                Compatibility::AppliesDifferently { lowest_safe }
            }
            _ => Compatibility::Safe,
        }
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
    fn a_release_has_three_numbers() {
        for text in ["", "3.5", "3.5.x", "3.5.1.2", "not_decided"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }
}
