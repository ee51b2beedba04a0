//! Replaces the random parts of keys with `*`, so that a place is found again in the next run.
//!
//! **A word is random unless both runs without faults have it.**

use std::collections::HashSet;

use crate::cli::dev::record::RecordedCall;

const SEPARATORS: [char; 5] = ['/', '-', '_', '.', ':'];

/// Fewer letters at the beginning of two random words can be the same by chance.
const MIN_STEM_LETTERS: usize = 4;

pub(super) struct KeyPatterns {
    steady: HashSet<String>,
}

impl KeyPatterns {
    pub(super) fn learn(first: &[RecordedCall], second: &[RecordedCall]) -> KeyPatterns {
        KeyPatterns {
            steady: words(first),
        }
        .narrowed(second)
    }

    /// Also takes the words that this run lacks for random.
    pub(super) fn narrowed(&self, calls: &[RecordedCall]) -> KeyPatterns {
        KeyPatterns {
            steady: &self.steady & &words(calls),
        }
    }

    pub(super) fn of(&self, key: &str) -> String {
        Vec::from_iter(key.split('/').map(|part| self.of_part(part))).join("/")
    }

    /// One `*` goes from the first random word to the last.
    fn of_part(&self, part: &str) -> String {
        let (mut offset, mut random) = (0, None);
        for word in part.split(SEPARATORS) {
            if !word.is_empty() && !self.steady.contains(word) {
                let kept = self.steady.get(stem(word)).map_or(0, String::len);
                random.get_or_insert((offset + kept, 0)).1 = offset + word.len();
            }
            offset += word.len() + 1;
        }
        random.map_or(part.to_owned(), |(from, to)| {
            format!("{}*{}", &part[..from], &part[to..])
        })
    }
}

fn words(calls: &[RecordedCall]) -> HashSet<String> {
    let words = calls.iter().flat_map(|it| it.key.split(SEPARATORS));
    words
        .flat_map(|word| [word, stem(word)])
        .map(str::to_owned)
        .collect()
}

/// The letters before a number, as in `TestCounter4711`.
fn stem(word: &str) -> &str {
    let letters = word.bytes().take_while(u8::is_ascii_alphabetic).count();
    &word[..if letters < MIN_STEM_LETTERS {
        0
    } else {
        letters
    }]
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
