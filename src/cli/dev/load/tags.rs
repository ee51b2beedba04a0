//! Finds YAML tags, such as `!secret` or `!!binary`. The parser drops a tag when it reads a string,
//! so the stored value would differ from what the file means.

use std::fmt;

use serde::de::{
    Deserialize, Deserializer, EnumAccess, IgnoredAny, MapAccess, VariantAccess as _, Visitor,
};

/// A scalar with one of these tags means the text that is written after it.
const HARMLESS: [&str; 8] = [
    "!!str",
    "!!int",
    "!!float",
    "!!bool",
    "!!null",
    "!!timestamp",
    "!!python/str",
    "!!python/unicode",
];

/// The parser reports only local tags, which begin with one `!`. So a copy of the text has this in
/// place of `!!`, and a `!` within each `!<...>`. Within a string, these changes do no harm.
const LOCAL_PREFIX: &str = "!~";

/// The position of the first entry with a tag that is not harmless, and the tag. The first document
/// in `text` must be a map of scalars, and the text must have no `%TAG` directive.
pub(super) fn first_tagged(text: &str) -> Result<Option<(usize, String)>, serde_norway::Error> {
    let copy = text
        .replace("!!", LOCAL_PREFIX)
        .replace("!<", "!<!")
        .replace("!tag:yaml.org,2002:", LOCAL_PREFIX);
    match serde_norway::Deserializer::from_str(&copy).next() {
        Some(document) => document.deserialize_map(Entries),
        None => Ok(None),
    }
}

struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Option<(usize, String)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut first = None;
        let mut position = 0;
        while let Some((Tag(of_key), Tag(of_value))) = map.next_entry()? {
            if let Some(tag) = of_key.or(of_value) {
                first.get_or_insert((position, tag));
            }
            position += 1;
        }
        Ok(first)
    }
}

/// The tag of a scalar, unless it is harmless.
#[derive(Default)]
struct Tag(Option<String>);

impl<'de> Deserialize<'de> for Tag {
    /// The parser presents a tagged scalar as an enum. Any other type is an error, and has no tag.
    fn deserialize<D: Deserializer<'de>>(scalar: D) -> Result<Tag, D::Error> {
        Ok(scalar.deserialize_any(Tag(None)).unwrap_or_default())
    }
}

impl<'de> Visitor<'de> for Tag {
    type Value = Tag;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a tag")
    }

    /// Saves the cost of an error that quotes the string.
    fn visit_str<E>(self, _: &str) -> Result<Tag, E> {
        Ok(Tag(None))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Tag, A::Error> {
        let (name, scalar) = tagged.variant::<String>()?;
        scalar.newtype_variant::<IgnoredAny>()?;
        let tag = format!("!{}", name.trim_start_matches('!')).replace(LOCAL_PREFIX, "!!");
        let is_harmless = HARMLESS.contains(&tag.as_str());
        Ok(Tag((!is_harmless).then_some(tag)))
    }
}
