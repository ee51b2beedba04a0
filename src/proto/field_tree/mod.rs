//! Shows a protobuf value as an indented tree with one field a line. The fields of Kubernetes'
//! common kinds have names, and all others have numbers.
//!
//! The encoding does not tell text from a nested message, so **an unknown field's bytes are a
//! message if they parse as one and do not look like text.** The guess can be wrong. Only unset
//! strings of the known fields are left out, so that a diff shows every change. The output has no
//! control or direction characters.

mod names;

use chrono::{DateTime, SecondsFormat};
use prost::encoding::{WireType, decode_key, decode_varint};

use self::names::{MANAGED_FIELDS, OBJECT, Schema, Shape, TYPE};

/// kube-apiserver puts this before each object of a built-in kind.
const KUBERNETES_MAGIC: &[u8] = b"k8s\0";

/// Deeper messages are shown as bytes. A pod has about ten levels.
const MAX_DEPTH: usize = 24;

/// The tree is cut after this many bytes, because it can be 30 times as large as the value.
const MAX_TEXT_BYTES: usize = 4 << 20;

/// Returns `None` if the value is text, or is no protobuf message.
pub(crate) fn field_tree(value: &[u8]) -> Option<String> {
    let mut tree = TreeWriter::default();
    if let Some(envelope) = value.strip_prefix(KUBERNETES_MAGIC) {
        let mut object = OBJECT;
        for field in parse(envelope)? {
            match field {
                (1, FieldValue::Bytes(bytes)) => {
                    let fields = parse(bytes)?;
                    object = schema_of_kind(&fields).unwrap_or(OBJECT);
                    tree.message(&fields, TYPE, 0);
                }
                (2, FieldValue::Bytes(bytes)) => tree.message(&parse(bytes)?, object, 0),
                (_, FieldValue::Bytes([])) => {}
                (number, value) => {
                    tree.field(&format!("envelope.{number}"), Shape::Unknown, value, 0);
                }
            }
        }
        let managers = std::mem::take(&mut tree.managers);
        for (shape, value) in managers {
            tree.field("metadata.managedFields", shape, value, 0);
        }
    } else if !looks_like_text(value) && !value.starts_with(b"k8s:enc:") {
        tree.message(&parse(value)?, &[], 0);
    }
    if tree.text.len() > MAX_TEXT_BYTES {
        tree.text += "... (the rest is not shown)\n";
    }
    Some(tree.text).filter(|text| !text.is_empty())
}

#[derive(Clone, Copy)]
enum FieldValue<'a> {
    Integer(u64),
    /// An integer or a float of four or eight bytes.
    Fixed(&'a [u8]),
    Bytes(&'a [u8]),
}

type NumberedField<'a> = (u32, FieldValue<'a>);

/// Returns `None` unless all bytes belong to fields.
fn parse(mut rest: &[u8]) -> Option<Vec<NumberedField<'_>>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let value = match wire_type {
            WireType::Varint => FieldValue::Integer(decode_varint(&mut rest).ok()?),
            WireType::ThirtyTwoBit => FieldValue::Fixed(rest.split_off(..4)?),
            WireType::SixtyFourBit => FieldValue::Fixed(rest.split_off(..8)?),
            WireType::LengthDelimited => {
                let length: usize = decode_varint(&mut rest).ok()?.try_into().ok()?;
                FieldValue::Bytes(rest.split_off(..length)?)
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.push((number, value));
    }
    Some(fields)
}

fn schema_of_kind(type_fields: &[NumberedField<'_>]) -> Option<Schema> {
    let [
        (1, FieldValue::Bytes(version)),
        (2, FieldValue::Bytes(kind)),
    ] = type_fields
    else {
        return None;
    };
    names::schema(&format!("{}/{}", as_text(version)?, as_text(kind)?))
}

/// The value of a message that Kubernetes' YAML shows as a scalar. Returns `None` for unexpected
/// fields, which the scalar would hide.
fn scalar(shape: Shape, fields: &[NumberedField<'_>]) -> Option<String> {
    use FieldValue::{Bytes, Integer};
    let time = |seconds: u64, nanoseconds: u64| {
        let time = DateTime::from_timestamp(seconds.cast_signed(), nanoseconds.try_into().ok()?)?;
        Some(time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
    };
    match (shape, fields) {
        (Shape::Time, &[(1, Integer(seconds))]) => time(seconds, 0),
        (Shape::Time, &[(1, Integer(seconds)), (2, Integer(nanos))]) => time(seconds, nanos),
        (Shape::IntegerOrText, &[(1, Integer(0)), (2, Integer(number)), (3, Bytes([]))]) => {
            Some(number.cast_signed().to_string())
        }
        (Shape::IntegerOrText, &[(1, Integer(1)), (2, Integer(0)), (3, Bytes(text))])
        | (Shape::Quantity, &[(1, Bytes(text))]) => Some(format!("\"{}\"", escaped(text))),
        _ => None,
    }
}

/// The bytes as text, if they have no control characters but tabs and line ends.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok();
    text.filter(|text| !text.contains(|it: char| it.is_control() && !"\t\n\r".contains(it)))
}

/// A newline is also the tag of field 1, with which most messages begin.
fn looks_like_text(bytes: &[u8]) -> bool {
    as_text(bytes).is_some() && !bytes.starts_with(b"\n")
}

/// Escapes what is not printable. Quotes stay, so that JSON remains readable.
fn escaped(bytes: &[u8]) -> String {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => bytes.escape_ascii().to_string(),
    };
    text.replace("\\\"", "\"").replace("\\'", "'")
}

#[derive(Default)]
struct TreeWriter<'a> {
    text: String,
    managers: Vec<(Shape, FieldValue<'a>)>,
}

impl<'a> TreeWriter<'a> {
    fn message(&mut self, fields: &[NumberedField<'a>], schema: Schema, depth: usize) {
        let mut previous = 0;
        for &(number, value) in fields {
            match schema.iter().find(|known| known.number == number) {
                // A template's metadata is deeper, and stays together.
                Some(known) if known.name == MANAGED_FIELDS && depth == 1 => {
                    self.managers.push((known.shape, value));
                }
                Some(known) if known.is_map => {
                    if number != previous {
                        self.line(depth, &format!("{}:", known.name));
                    }
                    self.map_entry(known.shape, value, depth + 1);
                }
                Some(known) => self.field(known.name, known.shape, value, depth),
                None => self.field(&number.to_string(), Shape::Unknown, value, depth),
            }
            previous = number;
        }
    }

    fn map_entry(&mut self, shape: Shape, entry: FieldValue<'a>, depth: usize) {
        if let FieldValue::Bytes(bytes) = entry
            && let Some([(1, FieldValue::Bytes(key)), (2, value)]) = parse(bytes).as_deref()
        {
            return self.field(&escaped(key), shape, *value, depth);
        }
        self.field("entry", Shape::Unknown, entry, depth);
    }

    fn field(&mut self, name: &str, shape: Shape, value: FieldValue<'a>, depth: usize) {
        let bytes = match value {
            FieldValue::Integer(number @ (0 | 1)) if matches!(shape, Shape::Bool) => {
                return self.line(depth, &format!("{name}: {}", number == 1));
            }
            FieldValue::Integer(number) => {
                return self.line(depth, &format!("{name}: {}", number.cast_signed()));
            }
            FieldValue::Fixed(bytes) => {
                let digits = bytes.iter().rev().map(|byte| format!("{byte:02x}"));
                return self.line(depth, &format!("{name}: 0x{}", String::from_iter(digits)));
            }
            FieldValue::Bytes(bytes) => bytes,
        };
        let schema = match shape {
            Shape::TextOrUnset if bytes.is_empty() => return,
            Shape::Text | Shape::TextOrUnset => return self.bytes(name, bytes, depth),
            Shape::Message(message) => names::schema(message).unwrap_or_default(),
            _ if looks_like_text(bytes) => return self.bytes(name, bytes, depth),
            _ => &[],
        };
        let Some(fields) = parse(bytes).filter(|_| depth < MAX_DEPTH) else {
            return self.bytes(name, bytes, depth);
        };
        if let Some(scalar) = scalar(shape, &fields) {
            return self.line(depth, &format!("{name}: {scalar}"));
        }
        self.line(depth, &format!("{name}:"));
        self.message(&fields, schema, depth + 1);
    }

    /// Text of several lines keeps them, so that a diff can show the line that has changed.
    fn bytes(&mut self, name: &str, bytes: &[u8], depth: usize) {
        match as_text(bytes).filter(|text| text.contains('\n')) {
            None => self.line(depth, &format!("{name}: \"{}\"", escaped(bytes))),
            Some(text) => {
                // As in YAML, a minus means that the last line has no newline.
                let mark = if text.ends_with('\n') { "|" } else { "|-" };
                self.line(depth, &format!("{name}: {mark}"));
                for line in text.split_terminator('\n') {
                    self.line(depth + 1, &escaped(line.as_bytes()));
                }
            }
        }
    }

    fn line(&mut self, depth: usize, text: &str) {
        if self.text.len() <= MAX_TEXT_BYTES {
            self.text += &format!("{}{text}\n", "  ".repeat(depth));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nested(number: u32, parts: &[&[u8]]) -> Vec<u8> {
        let mut field = Vec::new();
        prost::encoding::bytes::encode(number, &parts.concat(), &mut field);
        field
    }

    fn text(number: u32, text: &str) -> Vec<u8> {
        nested(number, &[text.as_bytes()])
    }

    /// The tree of an object, after the two lines of its type.
    fn tree_of(version: &str, kind: &str, fields: &[u8]) -> String {
        let kind = nested(1, &[&text(1, version), &text(2, kind)]);
        let tree = field_tree(&[KUBERNETES_MAGIC, &kind, &nested(2, &[fields])].concat());
        tree.unwrap().split_inclusive('\n').skip(2).collect()
    }

    #[test]
    fn a_common_kind_has_names_and_a_newer_field_its_number() {
        let limit = nested(1, &[&text(1, "cpu"), &nested(2, &[&text(1, "100m")])]);
        let container = nested(2, &[&text(1, "web"), &text(5, ""), &nested(8, &[&limit])]);
        let spec = nested(
            2,
            &[&container, &text(6, "None"), b"\x58\x01", &text(999, "new")],
        );
        let expected = r#"spec:
  containers:
    name: "web"
    resources:
      limits:
        cpu: "100m"
  dnsPolicy: "None"
  hostNetwork: true
  999: "new"
"#;
        assert_eq!(tree_of("v1", "Pod", &spec), expected);
        assert!(tree_of("example.com/v1", "Pod", &spec).starts_with("2:\n"));
    }

    #[test]
    fn an_empty_string_with_a_meaning_is_shown() {
        let claim = tree_of("v1", "PersistentVolumeClaim", &nested(2, &[&text(5, "")]));
        assert_eq!(claim, "spec:\n  storageClassName: \"\"\n");
        let role = tree_of(
            "rbac.authorization.k8s.io/v1",
            "Role",
            &nested(2, &[&text(2, "")]),
        );
        assert_eq!(role, "rules:\n  apiGroups: \"\"\n");
    }

    #[test]
    fn a_scalar_takes_one_line_unless_that_hides_a_field() {
        let budget = |value: &[u8]| {
            tree_of(
                "policy/v1",
                "PodDisruptionBudget",
                &nested(2, &[&nested(1, &[value])]),
            )
        };
        assert!(budget(b"\x08\0\x10\x02\x1a\0").ends_with("minAvailable: 2\n"));
        assert!(budget(b"\x08\x01\x10\0\x1a\x025%").ends_with("minAvailable: \"5%\"\n"));
        assert!(budget(b"\x08\0\x10\x02\x1a\x01x").ends_with("2: 2\n    3: \"x\"\n"));
        let spec = nested(2, &[&nested(4, &[b"\x08\x3c\x10\xe8\x07"])]);
        let lease = tree_of("coordination.k8s.io/v1", "Lease", &spec);
        assert_eq!(lease, "spec:\n  renewTime: 1970-01-01T00:01:00.000001Z\n");
    }

    #[test]
    fn any_other_kind_has_names_for_its_metadata() {
        let label = |key, value| nested(11, &[&text(1, key), &text(2, value)]);
        let metadata: [&[u8]; 6] = [
            &text(1, "web"),
            &text(2, ""),
            &nested(8, &[b"\x08\x3c\x10\x00"]),
            &label("app", "shop\u{202e}"),
            &label("tier", ""),
            &nested(17, &[&text(1, "kubectl")]),
        ];
        let data = nested(
            2,
            &[&text(1, "config"), &text(2, "{\"a\":\n1}\n"), b"\x18\x07"],
        );
        let value = [
            KUBERNETES_MAGIC,
            &nested(1, &[&text(1, "v1"), &text(2, "Rare")]),
            &nested(2, &[&nested(1, &metadata), &data]),
        ];
        let expected = r#"apiVersion: "v1"
kind: "Rare"
metadata:
  name: "web"
  creationTimestamp: 1970-01-01T00:01:00Z
  labels:
    app: "shop\u{202e}"
    tier: ""
2:
  1: "config"
  2: |
    {"a":
    1}
  3: 7
metadata.managedFields:
  manager: "kubectl"
"#;
        assert_eq!(field_tree(&value.concat()).unwrap(), expected);
    }

    #[test]
    fn text_and_other_bytes_have_no_tree() {
        let values: [&[u8]; 6] = [
            b"",
            b"hi",
            b"{}\n",
            b"\xff",
            b"k8s\0\n\x7fcut",
            b"k8s:enc:\0",
        ];
        assert_eq!(values.map(field_tree), [const { None }; 6]);
        let tree = field_tree(b"\n\0\x15\x01\0\0\0").unwrap();
        assert_eq!(tree, "1: \"\"\n2: 0x00000001\n");
        // These bytes are valid text too, and "x\n" is a valid message too.
        let tree = field_tree(&nested(1, &[&[b'~'; 40]])).unwrap();
        assert_eq!(tree, format!("1: \"{}\"\n", "~".repeat(40)));
        assert_eq!(field_tree(&nested(2, &[b"x\n"])).unwrap(), "2: |\n  x\n");
    }

    #[test]
    fn depth_and_size_are_limited() {
        let deep = (0..10_000).fold(b"\x08\x01".to_vec(), |inner, _| nested(1, &[&inner]));
        assert_eq!(field_tree(&deep).unwrap().lines().count(), MAX_DEPTH + 1);
        let wide = (0..20).fold(b"\x08\x01".repeat(200_000), |inner, _| nested(1, &[&inner]));
        assert!(field_tree(&wide).unwrap().len() < MAX_TEXT_BYTES + 100);
    }

    proptest! {
        #[test]
        fn any_bytes_give_plain_text(path in prop::collection::vec(1..18_u32, 0..4), inner: Vec<u8>) {
            let object = path.iter().fold(inner, |inner, &number| nested(number, &[&inner]));
            let value = [KUBERNETES_MAGIC, &nested(2, &[&nested(1, &[&object])])].concat();
            let pod = tree_of("v1", "Pod", &nested(2, &[&object]));
            let tree = field_tree(&value).unwrap_or_default() + &pod;
            prop_assert!(!tree.contains(|it: char| it.is_control() && it != '\n'));
        }

        #[test]
        fn different_fields_give_different_trees(fields in prop::collection::hash_set(
            prop::collection::vec("[a\n\\\\\"]{0,3}", 0..3),
            2..20,
        )) {
            let trees = fields.iter().map(|texts| {
                let spec = Vec::from_iter(texts.iter().flat_map(|it| nested(2, &[it.as_bytes()])));
                field_tree(&[KUBERNETES_MAGIC, &nested(2, &[&spec])].concat())
            });
            prop_assert_eq!(std::collections::HashSet::<_>::from_iter(trees).len(), fields.len());
        }
    }
}
