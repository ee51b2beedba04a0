//! Finds the options in a configuration file, which is YAML or JSON.
//!
//! As in etcd, keys are case-insensitive and an unknown key is no error. Unlike in etcd, every key
//! that is not used causes a warning.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use super::yaml::{YamlDocument, YamlNode};
use crate::config::ConfigError;
use crate::config::flags::{self, FLAGS, Flag, Group, Support};
use crate::config::value::{FlagKind, FlagValue};

/// Returns the values by flag name.
pub(crate) fn read(
    path: &Path,
    notices: &mut Vec<String>,
) -> Result<HashMap<&'static str, FlagValue>, ConfigError> {
    let in_file = |text: String| format!("configuration file {}: {text}", path.display());
    let error = |text| ConfigError::Invalid(in_file(text));
    let bytes = std::fs::read(path).map_err(|why| error(why.to_string()))?;
    let document = YamlDocument::parse(&bytes).map_err(error)?;
    let mut found = FileOptions::default();
    found.add_section("", &document.root).map_err(error)?;
    if !found.unknown_keys.is_empty() {
        let keys = found.unknown_keys.join(", ");
        found
            .warnings
            .push(format!("unknown or obsolete keys are ignored: {keys}"));
    }
    if document.has_more {
        let warning = "everything after the first YAML document (---) is ignored";
        found.warnings.push(warning.to_owned());
    }
    if let Some(name) = document.repeated_anchor {
        found.warnings.push(format!(
            "anchor {name:?} is defined twice, so its aliases may get a wrong value; rename one"
        ));
    }
    notices.extend(found.warnings.into_iter().map(in_file));
    Ok(found.values)
}

#[derive(Default)]
struct FileOptions {
    values: HashMap<&'static str, FlagValue>,
    warnings: Vec<String>,
    /// The ignored keys for which there is no advice, in quotes.
    unknown_keys: Vec<String>,
}

impl FileOptions {
    /// `prefix` is empty at the top level, and otherwise the section's key followed by `/`.
    fn add_section(&mut self, prefix: &str, section: &YamlNode) -> Result<(), String> {
        let entries = match (section, prefix.strip_suffix('/')) {
            (YamlNode::Mapping(entries), _) => entries,
            (YamlNode::Null, _) => return Ok(()),
            (_, None) => return Err("must be a mapping of options".to_owned()),
            (_, Some(key)) => return Err(format!("{key}: must be a mapping of options")),
        };
        for (name, entry) in entries {
            let written = format!("{prefix}{name}");
            let key = written.to_ascii_lowercase();
            let inner = format!("{key}/");
            let flag = in_files().find(|flag| flag.file_key == key);
            let is_section = in_files().any(|flag| flag.file_key.starts_with(&inner));
            if name.contains('/') || (flag.is_none() && !is_section) {
                match advice(&key) {
                    Some(advice) => self.warn(&written, &format!("is ignored; {advice}")),
                    None => self.unknown_keys.push(format!("{written:?}")),
                }
                continue;
            }
            // Of several spellings, etcd uses the last in byte order, which prefers lower case.
            let is_preferred = |other: &&String| other.eq_ignore_ascii_case(name) && *other > name;
            if let Some(other) = entries.keys().filter(is_preferred).max() {
                self.warn(&written, &format!("is ignored, since {other:?} is given"));
                continue;
            }
            if entry.is_repeated {
                let problem = "is set again by a later key or merge (<<); the last value is used";
                self.warn(&written, problem);
            }
            let Some(flag) = flag else {
                self.add_section(&inner, &entry.value)?;
                continue;
            };
            if let YamlNode::Number(number) = &entry.value
                && is_turns(flag)
            {
                // The parser does not keep the spelling, so 1.10 cannot be told from 1.1.
                let problem = format!("is read as the number {number}; put a prefix in quotes");
                self.warn(&written, &problem);
            }
            let value = value_of(flag, &entry.value);
            let value = value.map_err(|reason| format!("{key}: {reason}"))?;
            self.values.extend(value.map(|value| (flag.name, value)));
        }
        Ok(())
    }

    fn warn(&mut self, key: &str, problem: &str) {
        self.warnings.push(format!("key {key:?} {problem}"));
    }
}

/// In a file, a duration without a unit is in nanoseconds, and lists may be arrays. Null counts as
/// unset.
fn value_of(flag: &Flag, node: &YamlNode) -> Result<Option<FlagValue>, String> {
    let kind = flag.kind;
    let must_be = |what: &str| format!("must be {what}");
    let text = |what| node.as_text().ok_or_else(|| must_be(what));
    // YAML 1.1 has numbers, such as `1_000`, that the parser returns as text.
    let is_text = node.as_text().is_some() && node.as_integer().is_none();
    Ok(Some(match (kind, node) {
        (_, YamlNode::Null) => return Ok(None),
        // An empty string for a list of URLs or a choice leaves the default in place.
        (FlagKind::Urls | FlagKind::Choice(_), _) if node.as_text() == Some("") => return Ok(None),
        // YAML reads an unquoted 1h as text but 1 as a number.
        (FlagKind::Text, YamlNode::Number(number)) => FlagValue::Text(number.to_string()),
        (_, YamlNode::Number(prefix)) if is_turns(flag) => {
            FlagValue::List(vec![prefix.to_string()])
        }
        (FlagKind::Text, YamlNode::Bool(value)) => FlagValue::Text(value.to_string()),
        (FlagKind::Text | FlagKind::Choice(_), _) => kind.parse(text("a string")?)?,
        (FlagKind::Urls, _) => kind.parse(text("a string of URLs separated by commas")?)?,
        (FlagKind::List, YamlNode::List(items)) => {
            let texts = items.iter().map(|item| item.as_text().map(str::to_owned));
            let texts: Option<Vec<String>> = texts.collect();
            let expected = "a list of strings; put numbers, true and false in quotes";
            FlagValue::List(texts.ok_or_else(|| must_be(expected))?)
        }
        (FlagKind::List, _) => kind.parse(text("a list of strings, or a string with commas")?)?,
        (FlagKind::Bool | FlagKind::Switch, _) => {
            FlagValue::Bool(node.as_bool().ok_or_else(|| must_be("true or false"))?)
        }
        (
            FlagKind::Size | FlagKind::SignedSize | FlagKind::Milliseconds | FlagKind::Duration,
            _,
        ) if is_text => kind.parse(text("a string")?)?,
        (
            FlagKind::Uint
            | FlagKind::Uint32
            | FlagKind::Int
            | FlagKind::Size
            | FlagKind::SignedSize
            | FlagKind::Milliseconds,
            _,
        ) => {
            let number = node.as_integer().ok_or_else(|| must_be("an integer"))?;
            kind.parse(&number.to_string())?
        }
        (FlagKind::Duration, _) => {
            let nanos = node
                .as_integer()
                .and_then(|nanos| i64::try_from(nanos).ok());
            let nanos = nanos.ok_or_else(|| must_be("a duration such as 5s, or nanoseconds"))?;
            FlagValue::Duration(Duration::from_nanos(nanos.max(0) as u64))
        }
    }))
}

/// This is the only list that may be a number.
fn is_turns(flag: &Flag) -> bool {
    flag.name == flags::STELE_TAKE_TURNS.flag.name
}

fn in_files() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| !flag.file_key.is_empty())
}

/// What to write instead of an unknown key. `None` if it is obsolete, or near no known key.
fn advice(key: &str) -> Option<String> {
    if let Some(flag) = flags::find(key).filter(|flag| flag.file_key.is_empty()) {
        return match flag.support {
            Support::Dropped => None,
            _ => Some(format!("--{key} cannot be set in a file")),
        };
    }
    // Each option is compared by its key and by its flag's name, because a flag such as
    // --peer-cert-file has another name in a file. A section is compared by its key.
    let spellings = in_files().filter(|flag| flag.group != Group::Old);
    let spellings = spellings.flat_map(|Flag { name, file_key, .. }| {
        let sections = file_key.match_indices('/').map(|(end, _)| &file_key[..end]);
        let sections = sections.map(|section| (section, section));
        sections.chain([(*file_key, *file_key), (*name, *file_key)])
    });
    // A longer form of the name comes first: ca-file means trusted-ca-file, and not cert-file.
    let (section, name) = key.rsplit_once('/').unwrap_or(("", key));
    let max_typos = (name.len() / 3).min(3);
    let near = spellings.filter_map(|(spelling, file_key)| {
        let before_name = spelling.strip_suffix(name).unwrap_or_default();
        let is_longer_form = spelling == name
            || (spelling.starts_with(section) && before_name.ends_with(['-', '/']));
        if !is_longer_form && key.len().abs_diff(spelling.len()) > max_typos {
            return None;
        }
        let typos = strsim::osa_distance(key, spelling);
        (is_longer_form || typos <= max_typos).then_some(((!is_longer_form, typos), file_key))
    });
    let (_, nearest) = near.min_by_key(|(rank, _)| *rank)?;
    Some(match nearest.rsplit_once('/') {
        Some((section, name)) => format!("the nearest known key is {name}, below {section}"),
        None => format!("the nearest known key is {nearest}"),
    })
}

#[cfg(test)]
mod tests;
