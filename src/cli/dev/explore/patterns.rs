//! Replaces the random parts of keys with `*`, so that a place is found again in the next run.
//!
//! **A word is random unless both runs without faults have it.**

use std::collections::HashSet;

use crate::cli::dev::record::RecordedCall;

const SEPARATORS: [char; 5] = ['/', '-', '_', '.', ':'];

/// Fewer letters at the beginning of two random words can be the same by chance.
const MIN_STEM_LETTERS: usize = 4;

/// Fewer hexadecimal digits can be the end of a name and a counter, as in `cache4711`.
const MIN_ID_DIGITS: usize = 8;

pub(super) struct KeyPatterns {
    /// The words that all runs have in their keys.
    stable_words: HashSet<String>,
}

impl KeyPatterns {
    pub(super) fn learn(first: &[RecordedCall], second: &[RecordedCall]) -> KeyPatterns {
        KeyPatterns {
            stable_words: words(first),
        }
        .narrowed(second)
    }

    /// Returns patterns in which a word is also random if these calls lack it.
    pub(super) fn narrowed(&self, calls: &[RecordedCall]) -> KeyPatterns {
        KeyPatterns {
            stable_words: &self.stable_words & &words(calls),
        }
    }

    pub(super) fn of(&self, key: &str) -> String {
        let parts: Vec<String> = key.split('/').map(|part| self.of_part(part)).collect();
        parts.join("/")
    }

    /// One `*` goes from the first random word to the last.
    fn of_part(&self, part: &str) -> String {
        let mut offset = 0;
        let mut random_start = None;
        let mut random_end = 0;
        for word in part.split(SEPARATORS) {
            if !word.is_empty() && !self.stable_words.contains(word) {
                let kept = self.stable_words.get(stem(word)).map_or(0, String::len);
                random_start.get_or_insert(offset + kept);
                random_end = offset + word.len();
            }
            offset += word.len() + 1;
        }
        match random_start {
            Some(start) => format!("{}*{}", &part[..start], &part[random_end..]),
            None => part.to_owned(),
        }
    }
}

fn words(calls: &[RecordedCall]) -> HashSet<String> {
    let words = calls.iter().flat_map(|call| call.key.split(SEPARATORS));
    words
        .flat_map(|word| [word, stem(word)])
        .map(str::to_owned)
        .collect()
}

/// The letters before a number, as in `TestCounter4711`.
///
/// The digits of a hexadecimal id are no letters. A lease's id begins with a part of the member's id,
/// which is the same in all runs of a search, but differs in a replay.
fn stem(word: &str) -> &str {
    let mut windows = word.as_bytes().windows(MIN_ID_DIGITS);
    let id_start = windows.position(|window| window.iter().all(u8::is_ascii_hexdigit));
    let name = &word[..id_start.unwrap_or(word.len())];

    let letters = name.bytes().take_while(u8::is_ascii_alphabetic).count();
    if letters < MIN_STEM_LETTERS {
        return "";
    }
    &name[..letters]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpc::faults::journal::CallEnd;

    #[test]
    fn only_what_differs_becomes_a_star() {
        for (first, second, expected) in [
            ("/jobs/17", "/jobs/17", "/jobs/17"),
            ("/lock/694d71dd", "/lock/694d7a02", "/lock/*"),
            ("/lock/ddaa71dd", "/lock/ddaa7a02", "/lock/*"),
            ("workerd12a71dd", "workerd12a7a02", "worker*"),
            ("workerd12a71ddlock", "workerd12a7a02lock", "worker*"),
            ("cache4711", "cache4712", "cache*"),
            ("/t-0b1c-4e2f-a9.x/n", "/t-77aa-4e2f-b1.x/n", "/t-*.x/n"),
            ("TestCounter4711/n", "TestCounter4712/n", "TestCounter*/n"),
        ] {
            let calls = |key: &str| {
                [RecordedCall {
                    method: "Put".into(),
                    key: key.into(),
                    client: String::new(),
                    end: CallEnd::default(),
                }]
            };
            assert_eq!(
                KeyPatterns::learn(&calls(first), &calls(second)).of(second),
                expected
            );
        }
    }
}
