//! One fault at one call or event, such as `lose-reply:Txn:/counter:2`.
//!
//! A place counts only the calls with its method and key, so neither the time nor calls on other
//! keys move it.

use std::fmt;
use std::str::FromStr;

use super::rule::{self, FaultAction};

/// Takes the place of the method for an event of a watch.
pub(crate) const EVENT: &str = "Event";

/// The [`key_text`] with which a range of all keys begins.
pub(crate) const ALL_KEYS: &str = "%00";

/// Its key is the first one of its lease.
pub(crate) const KEEP_ALIVE: &str = "LeaseKeepAlive";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct FaultPlace {
    pub(crate) action: FaultAction,
    pub(crate) method: String,
    /// A [`key_text`], in which `*` stands for any text without a slash.
    pub(crate) pattern: String,
    /// From 1.
    pub(crate) number: u64,
}

impl FromStr for FaultPlace {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultPlace, String> {
        let malformed = || {
            format!("{text:?} must be ACTION:METHOD:KEY:NUMBER, such as lose-reply:Txn:/counter:2")
        };
        let (rest, number) = text.trim().rsplit_once(':').ok_or_else(malformed)?;
        let [action, method, pattern] = Vec::from_iter(rest.splitn(3, ':'))[..] else {
            return Err(malformed());
        };
        Ok(FaultPlace {
            action: FaultAction::at_places(action)?,
            method: match method.eq_ignore_ascii_case(EVENT) {
                true => EVENT.to_owned(),
                false => rule::method(method)?,
            },
            pattern: escape(pattern.as_bytes(), b"%*"),
            number: number
                .parse()
                .ok()
                .filter(|it| *it > 0)
                .ok_or_else(malformed)?,
        })
    }
}

impl fmt::Display for FaultPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}:{}",
            self.action.name(),
            self.method,
            self.pattern,
            self.number
        )
    }
}

/// The beginning of a key, with `%XX` for each byte that could mean something to a shell or a terminal.
pub(crate) fn key_text(key: &[u8]) -> String {
    /// A place must fit on a command line.
    const MAX_BYTES: usize = 256;
    escape(&key[..key.len().min(MAX_BYTES)], b"")
}

fn escape(bytes: &[u8], also_kept: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte.is_ascii_alphanumeric() || b"/._-:".contains(byte) || also_kept.contains(byte) {
            true => text.push(char::from(*byte)),
            false => text += &format!("%{byte:02X}"),
        }
    }
    text
}

/// Each part of the pattern between two slashes may have one `*`.
pub(crate) fn key_matches(pattern: &str, key: &str) -> bool {
    let mut parts = key.split('/');
    let matches = |wanted: &str| {
        parts
            .next()
            .is_some_and(|part| match wanted.split_once('*') {
                Some((first, last)) => part
                    .strip_prefix(first)
                    .is_some_and(|rest| rest.ends_with(last)),
                None => part == wanted,
            })
    };
    pattern.split('/').all(matches) && parts.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_its_text() {
        let pattern = key_text(&Vec::from_iter(0..=u8::MAX));
        let place: FaultPlace = format!("error:put:{pattern}:3").parse().unwrap();
        assert_eq!(place.to_string(), format!("error:Put:{pattern}:3"));
        assert!(!pattern.contains(['*', ',', '\'', ' ', '$']));
    }

    #[test]
    fn a_star_stays_between_two_slashes() {
        for (key, is_match) in [
            ("/a-17/b", true),
            ("/a-1/7/b", false),
            ("/a-17/b/c", false),
            ("/b-17/b", false),
        ] {
            assert_eq!(key_matches("/a-*/b", key), is_match, "{key}");
        }
    }
}
