//! The names and shapes of the fields of Kubernetes' common kinds, from `kubernetes.txt`.
//!
//! `scripts/kubernetes-fields.py` writes that table. Each line has a message's name, and then
//! `number:name:shape` for each field. A star before the shape marks a map with such values. The
//! message of a kind is named `apiVersion/kind`. Kubernetes does not reuse field numbers, so the
//! table fits other releases too, apart from the fields that it lacks.

use std::collections::HashMap;
use std::sync::LazyLock;

/// How to show a field.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// Decide by the bytes.
    Unknown,
    Bool,
    Text,
    /// A string that Kubernetes encodes even if it is unset, as an empty one.
    TextOrUnset,
    /// A message with this name in the table.
    Message(&'static str),
    /// Seconds since 1970 in field 1, and nanoseconds in field 2.
    Time,
    /// Text such as `100m` in field 1.
    Quantity,
    /// Field 1 selects the integer in field 2 or the text in field 3.
    IntegerOrText,
}

pub(super) struct KnownField {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) shape: Shape,
    /// Each occurrence is then an entry: the key in field 1, and a value of `shape` in field 2.
    pub(super) is_map: bool,
}

pub(super) type Schema = &'static [KnownField];

/// `runtime.Unknown` has these fields in its field 1, and the object in its field 2.
pub(super) const TYPE: Schema = &[
    KnownField::new(1, "apiVersion", Shape::TextOrUnset),
    KnownField::new(2, "kind", Shape::TextOrUnset),
];

/// The field that all kinds share.
pub(super) const OBJECT: Schema = &[KnownField::new(1, "metadata", Shape::Message("ObjectMeta"))];

/// This field is long and seldom of interest, so it is shown last.
pub(super) const MANAGED_FIELDS: &str = "managedFields";

static MESSAGES: LazyLock<HashMap<&str, Vec<KnownField>>> = LazyLock::new(|| {
    let lines = include_str!("kubernetes.txt").lines();
    let messages = lines.filter(|line| !line.starts_with('#')).map(|line| {
        let mut words = line.split(' ');
        Some((
            words.next()?,
            words.map(KnownField::parse).collect::<Option<_>>()?,
        ))
    });
    let messages: Option<_> = messages.collect();
    messages.expect("a test reads the whole table")
});

pub(super) fn schema(message: &str) -> Option<Schema> {
    MESSAGES.get(message).map(Vec::as_slice)
}

impl KnownField {
    const fn new(number: u32, name: &'static str, shape: Shape) -> KnownField {
        KnownField {
            number,
            name,
            shape,
            is_map: false,
        }
    }

    fn parse(word: &'static str) -> Option<KnownField> {
        let (number, rest) = word.split_once(':')?;
        let (name, shape) = rest.split_once(':')?;
        Some(KnownField {
            number: number.parse().ok()?,
            name,
            is_map: shape.starts_with('*'),
            shape: match shape.trim_start_matches('*') {
                "int" => Shape::Unknown,
                "bool" => Shape::Bool,
                "text" => Shape::Text,
                "text?" => Shape::TextOrUnset,
                "time" => Shape::Time,
                "quantity" => Shape::Quantity,
                "intOrText" => Shape::IntegerOrText,
                message => Shape::Message(message),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_message_that_it_names() {
        for field in MESSAGES.values().flatten().chain(OBJECT) {
            if let Shape::Message(name) = field.shape {
                assert!(schema(name).is_some(), "{name}");
            }
        }
    }
}
