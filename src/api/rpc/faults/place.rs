//! One fault at one call or event, such as `lose-reply:Txn:/counter:2`.
//!
//! A place counts only the calls with its method and key, so neither the time nor calls on other
//! keys move it.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};

use super::rule::{self, FaultAction};

const ESCAPED_IN_KEY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'.')
    .remove(b'_')
    .remove(b'-')
    .remove(b':');
const ESCAPED_IN_PATTERN: &AsciiSet = &ESCAPED_IN_KEY.remove(b'%').remove(b'*');

/// Takes the place of the method for an event of a watch.
pub(crate) const EVENT: &str = "Event";

/// The [`key_text`] with which a range of all keys begins.
pub(crate) const ALL_KEYS: &str = "%00";

/// The method of a keep-alive. It names no key, so a place uses the first key of its lease.
pub(crate) const KEEP_ALIVE: &str = "LeaseKeepAlive";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct FaultPlace {
    pub(crate) action: FaultAction,
    pub(crate) method: String,
    /// A [`key_text`], in which `*` stands for any text without a slash.
    pub(crate) pattern: String,
    /// Which of the matching calls gets the fault. The first is 1.
    pub(crate) number: u64,
}

impl FromStr for FaultPlace {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultPlace, String> {
        let malformed = || {
            format!("{text:?} must be ACTION:METHOD:KEY:NUMBER, such as lose-reply:Txn:/counter:2")
        };
        let (rest, number) = text.trim().rsplit_once(':').ok_or_else(malformed)?;
        let parts: Vec<&str> = rest.splitn(3, ':').collect();
        let [action, method, pattern] = parts[..] else {
            return Err(malformed());
        };

        let action = FaultAction::at_places(action)?;
        let method = if method.eq_ignore_ascii_case(EVENT) {
            EVENT.to_owned()
        } else {
            rule::method(method)?
        };
        let pattern = utf8_percent_encode(pattern, ESCAPED_IN_PATTERN).to_string();
        let Ok(number @ 1..) = number.parse::<u64>() else {
            return Err(malformed());
        };
        Ok(FaultPlace {
            action,
            method,
            pattern,
            number,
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
    percent_encode(&key[..key.len().min(MAX_BYTES)], ESCAPED_IN_KEY).to_string()
}

/// Each part of the pattern between two slashes may have one `*`.
pub(crate) fn key_matches(pattern: &str, key: &str) -> bool {
    let mut parts = key.split('/');
    let matches_next = |wanted: &str| parts.next().is_some_and(|part| part_matches(wanted, part));
    pattern.split('/').all(matches_next) && parts.next().is_none()
}

fn part_matches(pattern: &str, part: &str) -> bool {
    let Some((prefix, suffix)) = pattern.split_once('*') else {
        return part == pattern;
    };
    part.strip_prefix(prefix)
        .is_some_and(|rest| rest.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_its_text() {
        let all_bytes: Vec<u8> = (0..=u8::MAX).collect();
        let pattern = key_text(&all_bytes);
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
