//! Finds the statement IDs in `docs/internals/behaviour.md`, and their citations in other files.
//!
//! An ID has three capitals, a number and an optional letter: `LEA-19`, `GEN-11a`. Any word of that
//! form counts as a citation.

use std::collections::BTreeSet;
use std::sync::LazyLock;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/internals/behaviour.md");

static TEXT: LazyLock<String> = LazyLock::new(|| std::fs::read_to_string(PAGE).unwrap());

/// The IDs of all statements.
///
/// # Panics
/// If two statements have the same ID.
pub fn all() -> BTreeSet<&'static str> {
    let mut ids = BTreeSet::new();
    for line in TEXT.lines() {
        let first = line
            .strip_prefix("- ")
            .and_then(|line| line.split(' ').next());
        if let Some(id) = first.filter(|word| is_id(word)) {
            assert!(ids.insert(id), "two statements are called {id}");
        }
    }
    ids
}

/// The IDs cited in `text`, in order, including repeats.
pub fn cited(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'));
    words.filter(|word| is_id(word))
}

/// The letters before the dash.
pub fn group(id: &str) -> &str {
    id.split('-').next().unwrap_or(id)
}

fn is_id(word: &str) -> bool {
    let Some((group, number)) = word.split_once('-') else {
        return false;
    };
    let number = number
        .strip_suffix(|c: char| c.is_ascii_lowercase())
        .unwrap_or(number);
    group.len() == 3
        && group.bytes().all(|b| b.is_ascii_uppercase())
        && !number.is_empty()
        && number.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn citations_are_told_from_other_words() {
        let text = "as TXN-12 says (GEN-11a, RNG-2 to RNG-4); not BSD-3-Clause, a-1, ABCD-1, TXN-";
        let ids: Vec<_> = cited(text).collect();
        assert_eq!(ids, ["TXN-12", "GEN-11a", "RNG-2", "RNG-4"]);
    }
}
