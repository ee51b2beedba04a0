//! Parses YAML as etcd does (sigs.k8s.io/yaml). It knows nothing about options.
//!
//! serde_norway reads YAML 1.2, and etcd reads YAML 1.1. This file adds the differences: merge keys
//! (`<<`), the booleans `yes`, `no`, `on` and `off`, and numbers in octal or with underscores. Such
//! a word is converted only when a boolean or a number is asked for, so `stele-console: off` is
//! text. Tags are ignored.

use std::cell::Cell;
use std::collections::HashSet;
use std::fmt;

use indexmap::IndexMap;
use serde::de::{self, DeserializeSeed, IgnoredAny, VariantAccess as _};
use serde_json::Number;

use crate::config::value::parse_uint;

/// The parser's time grows with the square of the depth.
const MAX_OPEN_BRACKETS: usize = 5000;

/// Each alias is a copy, and the parser limits only nested aliases. This is room for about a million nodes.
const MAX_EXPANDED_BYTES: usize = 64 << 20;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum YamlNode {
    Null,
    Bool(bool),
    Number(Number),
    /// Text without quotes, which may be a boolean or a number in YAML 1.1.
    Plain(String),
    Quoted(String),
    List(Vec<YamlNode>),
    /// The merge keys are already applied.
    Mapping(IndexMap<String, YamlEntry>),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct YamlEntry {
    pub(crate) value: YamlNode,
    /// Whether the value replaces one that is written earlier in the same mapping. Replacing a
    /// merged value is the purpose of a merge, and does not count.
    pub(super) is_repeated: bool,
    is_merged: bool,
}

/// The first document of a file. etcd reads no other.
pub(super) struct YamlDocument {
    pub(crate) root: YamlNode,
    /// Whether a later document has content.
    pub(super) has_more: bool,
    /// An anchor that seems to be defined twice. serde_norway gives the second definition the same
    /// number as the next anchor, so an alias can get the value of that other anchor.
    pub(super) repeated_anchor: Option<String>,
}

impl YamlDocument {
    pub(crate) fn parse(bytes: &[u8]) -> Result<YamlDocument, String> {
        // A byte order mark selects UTF-16, and is removed.
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
        if is_malformed {
            return Err("it is not UTF-8 or UTF-16 text; save the file as UTF-8".to_owned());
        }
        let text: &str = &text;
        check_depth(text)?;
        let documents = serde_norway::Deserializer::from_str(text);
        let reader = YamlReader {
            text,
            expanded_bytes: &Cell::new(0),
        };
        let mut roots = documents.map(|document| reader.deserialize(document));
        let root = roots.next().unwrap_or(Ok(YamlNode::Null));
        Ok(YamlDocument {
            root: root.map_err(|error| error.to_string())?,
            has_more: roots.any(|root| !matches!(root, Ok(YamlNode::Null))),
            repeated_anchor: repeated_anchor(text).map(str::to_owned),
        })
    }
}

/// Refuses text that would keep the parser busy for long.
pub(crate) fn check_depth(text: &str) -> Result<(), String> {
    if is_too_deep(text) {
        return Err(format!(
            "it has more than {MAX_OPEN_BRACKETS} open brackets"
        ));
    }
    Ok(())
}

/// Counts the brackets outside comments and outside quotes within one line.
fn is_too_deep(text: &str) -> bool {
    let mut open = 0_usize;
    let mut skipped_until = None;
    let mut last = b' ';
    for byte in text.bytes() {
        match (skipped_until, byte) {
            (Some(end), _) if byte == b'\n' || (byte == end && last != b'\\') => {
                skipped_until = None;
            }
            (None, b'"' | b'\'') if !last.is_ascii_alphanumeric() => skipped_until = Some(byte),
            (None, b'#') if last.is_ascii_whitespace() => skipped_until = Some(b'\n'),
            (None, b'[' | b'{') => open += 1,
            (None, b']' | b'}') => open = open.saturating_sub(1),
            _ => {}
        }
        if open > MAX_OPEN_BRACKETS {
            return true;
        }
        last = byte;
    }
    false
}

/// serde does not report anchors, so this searches the text. It may find a word within quotes.
fn repeated_anchor(text: &str) -> Option<&str> {
    let words = text.lines().flat_map(|line| {
        let words = line.split([' ', '\t', '[', '{', ',']);
        words.take_while(|word| !word.starts_with('#'))
    });
    let mut seen = HashSet::new();
    let mut names = words.filter_map(|word| word.strip_prefix('&'));
    names.find(|name| !name.is_empty() && !seen.insert(*name) && text.contains(&format!("*{name}")))
}

impl YamlNode {
    pub(super) fn as_text(&self) -> Option<&str> {
        match self {
            YamlNode::Plain(text) | YamlNode::Quoted(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn as_bool(&self) -> Option<bool> {
        match self {
            YamlNode::Bool(value) => Some(*value),
            YamlNode::Plain(word) => match word.as_str() {
                "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
                "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    /// A float counts if it is whole, such as `8.589934592e+09`. Helm prints large numbers so.
    pub(super) fn as_integer(&self) -> Option<i128> {
        // The text of a float is an integer exactly if the float is whole.
        let whole = |float: f64| float.to_string().parse().ok();
        match self {
            YamlNode::Number(number) => number.as_i128().or_else(|| whole(number.as_f64()?)),
            YamlNode::Plain(word) if !word.starts_with('_') => {
                let word = word.replace('_', "");
                let sign = if word.starts_with('-') { -1 } else { 1 };
                match parse_uint(word.strip_prefix(['-', '+']).unwrap_or(&word)) {
                    Ok(magnitude) => Some(sign * i128::from(magnitude)),
                    Err(_) => whole(word.parse().ok()?),
                }
            }
            _ => None,
        }
    }
}

/// Builds the nodes of the file `text`.
#[derive(Clone, Copy)]
struct YamlReader<'de> {
    text: &'de str,
    expanded_bytes: &'de Cell<usize>,
}

impl YamlReader<'_> {
    /// Counts the memory of a node or a key that has this text.
    fn count<E: de::Error>(self, text: &str) -> Result<(), E> {
        let bytes = self.expanded_bytes.get() + size_of::<YamlNode>() + text.len();
        self.expanded_bytes.set(bytes);
        if bytes > MAX_EXPANDED_BYTES {
            let mebibytes = MAX_EXPANDED_BYTES >> 20;
            return Err(E::custom(format!(
                "with its aliases expanded, the file needs more than {mebibytes} MiB"
            )));
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for YamlReader<'de> {
    type Value = YamlNode;

    fn deserialize<D: de::Deserializer<'de>>(self, source: D) -> Result<YamlNode, D::Error> {
        let node = source.deserialize_any(self)?;
        self.count(node.as_text().unwrap_or_default())?;
        Ok(node)
    }
}

impl<'de> de::Visitor<'de> for YamlReader<'de> {
    type Value = YamlNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Null)
    }

    fn visit_none<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Bool(value))
    }

    fn visit_u64<E>(self, number: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Number(number.into()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Number(number.into()))
    }

    fn visit_u128<E>(self, number: u128) -> Result<YamlNode, E> {
        Ok(YamlNode::Plain(number.to_string()))
    }

    fn visit_i128<E>(self, number: i128) -> Result<YamlNode, E> {
        Ok(YamlNode::Plain(number.to_string()))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<YamlNode, E> {
        let finite = Number::from_f64(number).map(YamlNode::Number);
        finite.ok_or_else(|| E::custom("a number must be finite"))
    }

    /// serde has no notion of quotes. But `value` is a slice of the file, so the character before
    /// it tells whether it is quoted.
    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<YamlNode, E> {
        let offset = value
            .as_ptr()
            .addr()
            .wrapping_sub(self.text.as_ptr().addr());
        Ok(match self.text.get(..offset) {
            Some(before) if !before.ends_with(['"', '\'']) => YamlNode::Plain(value.to_owned()),
            _ => YamlNode::Quoted(value.to_owned()),
        })
    }

    /// Text with escapes or of several lines.
    fn visit_str<E>(self, value: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Quoted(value.to_owned()))
    }

    /// A value with a tag.
    fn visit_enum<A: de::EnumAccess<'de>>(self, tagged: A) -> Result<YamlNode, A::Error> {
        let (IgnoredAny, value) = tagged.variant()?;
        value.newtype_variant_seed(self)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<YamlNode, A::Error> {
        let items = std::iter::from_fn(|| items.next_element_seed(self).transpose());
        items.collect::<Result<_, _>>().map(YamlNode::List)
    }

    /// The last value of a key wins. As in etcd, but unlike in YAML's specification, that holds for
    /// a merged value too (go.yaml.in/yaml/v2, `decoder.mapping`).
    fn visit_map<A: de::MapAccess<'de>>(self, mut pairs: A) -> Result<YamlNode, A::Error> {
        let mut entries = IndexMap::<String, YamlEntry>::new();
        let mut set = |key: String, value, is_merged, is_repeated: bool| {
            let replaces_own = |old: &YamlEntry| old.is_repeated || !old.is_merged;
            let entry = YamlEntry {
                value,
                is_repeated: is_repeated || entries.get(&key).is_some_and(replaces_own),
                is_merged,
            };
            entries.insert(key, entry);
        };
        while let Some(key) = pairs.next_key::<String>()? {
            self.count(&key)?;
            let sources = match (key.as_str(), pairs.next_value_seed(self)?) {
                ("<<", YamlNode::List(sources)) => sources,
                ("<<", source) => vec![source],
                (_, value) => {
                    set(key, value, false, false);
                    continue;
                }
            };
            // In a list of mappings to merge, the first one wins.
            for source in sources.into_iter().rev() {
                let YamlNode::Mapping(source) = source else {
                    return Err(de::Error::custom(
                        "<< needs a mapping or a list of mappings",
                    ));
                };
                for (key, entry) in source {
                    set(key, entry.value, true, entry.is_repeated);
                }
            }
        }
        Ok(YamlNode::Mapping(entries))
    }
}
