//! Converts JSON requests directly to protobuf's wire format.
//!
//! The rules and error texts match Go's `protojson`, which etcd uses; no Rust library matches them.
//! Field names may be spelled as in the `.proto` file or in camel case. Unknown fields and unknown
//! enum names are ignored and reported as mistakes, except in [`STRICT_PACKAGE`] and where a user
//! would get an empty password. `writer` does the opposite conversion.

mod passwords;
mod scalars;
mod tokens;
mod values;

use std::borrow::Cow;

use prost::encoding::{WireType, encode_key, encode_varint, key_len};
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use thiserror::Error;

use crate::api::mistakes::{MAX_MISTAKES, excerpt};
use scalars::integer;
use tokens::{Lexer, SyntaxError, Token};
pub(crate) use values::ValueSplitter;

/// The maximum number of nested brackets, which bounds the recursion. Each level of a nested
/// transaction opens three brackets. The limit fits the deepest transaction that the
/// services accept (TXN-28).
const MAX_DEPTH: usize = 200;

/// Unknown fields are errors here, because a rule with a misspelt `prefix` would hit all keys.
const STRICT_PACKAGE: &str = "stele.faults";

/// In the variants `Token` and `Field`, the first string is the error's position, as `line:column`.
#[derive(Debug, Error)]
pub(crate) enum JsonError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("proto: syntax error (line {0}): {1}")]
    Token(String, String),
    #[error("proto: (line {0}): {1}")]
    Field(String, String),
    #[error("proto: exceeded max recursion depth")]
    TooDeep,
    /// Does not name the field, which may be the password itself.
    #[error(
        "the request has an unknown field, and would set an empty password; put it in `password`"
    )]
    EmptyPassword,
}

/// Appends the first JSON value in `text` to `encoded` as protobuf. Empty input counts as `{}`.
/// Returns a description of the first few names that were ignored.
pub(crate) fn read(
    descriptor: &MessageDescriptor,
    text: &[u8],
    encoded: &mut Vec<u8>,
) -> Result<Vec<String>, JsonError> {
    let start = encoded.len();
    let mut reader = JsonReader {
        text,
        tokens: Lexer::new(text),
        encoded,
        mistakes: Vec::new(),
    };
    if !text.is_empty() {
        let first = reader.tokens.next()?;
        let outcome = reader.message(descriptor, first);
        // Scan the rest, because a syntax error takes precedence over an earlier field error.
        while !matches!(outcome, Err(JsonError::Syntax(_))) && reader.tokens.depth() > 0 {
            reader.tokens.next()?;
        }
        outcome?;
    }

    if !reader.mistakes.is_empty() && passwords::sets_empty(descriptor, &reader.encoded[start..]) {
        return Err(JsonError::EmptyPassword);
    }
    Ok(reader.mistakes)
}

struct JsonReader<'a> {
    text: &'a [u8],
    tokens: Lexer<'a>,
    encoded: &'a mut Vec<u8>,
    mistakes: Vec<String>,
}

impl<'a> JsonReader<'a> {
    /// Encodes the fields of the object that begins with `first`.
    fn message(
        &mut self,
        descriptor: &MessageDescriptor,
        first: Token<'a>,
    ) -> Result<(), JsonError> {
        self.require(first, b"{")?;
        if self.tokens.depth() > MAX_DEPTH {
            return Err(JsonError::TooDeep);
        }
        let (mut numbers, mut oneofs) = (Vec::new(), Vec::new());
        loop {
            let key = self.tokens.next()?;
            // The token is either a field name or the closing brace.
            let Some(name) = self.string(key)? else {
                return Ok(());
            };
            let field = descriptor.get_field_by_name(&name);
            let Some(field) = field.or_else(|| descriptor.get_field_by_json_name(&name)) else {
                if descriptor.package_name() == STRICT_PACKAGE {
                    let problem =
                        format!("unknown field {}; {}", shown(key), known_fields(descriptor));
                    return Err(JsonError::Field(self.position(key), problem));
                }
                self.add_mistake(|| ignored_field(descriptor, &name));
                self.skip_value()?;
                continue;
            };
            if numbers.contains(&field.number()) {
                let problem = format!("duplicate field {}", shown(key));
                return Err(JsonError::Field(self.position(key), problem));
            }
            numbers.push(field.number());
            let value = self.tokens.next()?;
            if value.text == b"null" {
                continue;
            }
            if let Some(oneof) = field.containing_oneof() {
                if oneofs.contains(&oneof) {
                    let (name, oneof) = (shown(key), oneof.full_name());
                    let problem = format!("error parsing {name}, oneof {oneof} is already set");
                    return Err(JsonError::Field(self.position(key), problem));
                }
                oneofs.push(oneof);
            }
            if field.is_list() {
                self.list(&field, value)?;
            } else {
                self.value(&field, value)?;
            }
        }
    }

    fn list(&mut self, field: &FieldDescriptor, first: Token<'a>) -> Result<(), JsonError> {
        self.require(first, b"[")?;
        loop {
            match self.tokens.next()? {
                Token { text: b"]", .. } => return Ok(()),
                element => self.value(field, element)?,
            }
        }
    }

    fn value(&mut self, field: &FieldDescriptor, first: Token<'a>) -> Result<(), JsonError> {
        let kind = field.kind();
        if let Kind::Message(descriptor) = &kind {
            encode_key(field.number(), WireType::LengthDelimited, self.encoded);
            let start = self.encoded.len();
            self.message(descriptor, first)?;
            // The length must precede the fields. Append it, then rotate it in front of them.
            let end = self.encoded.len();
            encode_varint((end - start) as u64, self.encoded);
            self.encoded[start..].rotate_left(end - start);
            return Ok(());
        }
        let string = self.string(first)?;
        let start = self.encoded.len();
        self.scalar(field.number(), &kind, first.text, string.as_deref())
            .ok_or_else(|| {
                // The `Debug` output of a scalar type is the type's name in a `.proto` file.
                let kind = kind
                    .as_enum()
                    .map_or(format!("{kind:?}"), |_| "enum".into());
                let (name, value) = (field.json_name(), shown(first));
                let problem = format!("invalid value for {kind} field {name}: {value}");
                JsonError::Field(self.position(first), problem)
            })?;
        // Drop default values, as Go does, so that they do not count towards the request size
        // limit. Zero, false and an empty string are all encoded as one zero byte.
        let is_default = self.encoded.get(start + key_len(field.number())..) == Some(&[0]);
        if is_default && !field.is_list() && !field.supports_presence() {
            self.encoded.truncate(start);
        }
        Ok(())
    }

    /// Encodes a scalar token, or returns `None` if it is invalid for the field. For a string
    /// token, `string` is the unescaped text. A test checks that this function covers every scalar
    /// type that requests use.
    fn scalar(
        &mut self,
        number: u32,
        kind: &Kind,
        token: &[u8],
        string: Option<&str>,
    ) -> Option<()> {
        let digits = string.map_or(token, str::as_bytes);
        match (kind, string) {
            (Kind::String, Some(text)) => self.put_bytes(number, text.as_bytes()),
            (Kind::Bytes, Some(text)) => self.put_bytes(number, &scalars::bytes(text)?),
            (Kind::Bool, None) if token == b"true" => self.put_integer(number, 1),
            (Kind::Bool, None) if token == b"false" => self.put_integer(number, 0),
            (Kind::Int64, _) => self.put_integer(number, integer(digits)?),
            (Kind::Uint64, _) => self.put_integer(number, integer::<u64>(digits)?.cast_signed()),
            (Kind::Enum(_), None) => self.put_integer(number, integer::<i32>(digits)?.into()),
            (Kind::Enum(values), Some(name)) => match values.get_value_by_name(name) {
                Some(value) => self.put_integer(number, value.number().into()),
                None => self.add_mistake(|| ignored_value(values, name)),
            },
            _ => return None,
        }
        Some(())
    }

    fn add_mistake(&mut self, describe: impl FnOnce() -> String) {
        if self.mistakes.len() < MAX_MISTAKES {
            self.mistakes.push(describe());
        }
    }

    fn put_integer(&mut self, number: u32, value: i64) {
        prost::encoding::int64::encode(number, &value, self.encoded);
    }

    fn put_bytes(&mut self, number: u32, value: &[u8]) {
        encode_key(number, WireType::LengthDelimited, self.encoded);
        encode_varint(value.len() as u64, self.encoded);
        self.encoded.extend_from_slice(value);
    }

    fn skip_value(&mut self) -> Result<(), JsonError> {
        let depth = self.tokens.depth();
        loop {
            let token = self.tokens.next()?;
            self.string(token)?;
            if self.tokens.depth() == depth {
                return Ok(());
            }
        }
    }

    fn string(&self, token: Token<'a>) -> Result<Option<Cow<'a, str>>, JsonError> {
        if !token.text.starts_with(b"\"") {
            return Ok(None);
        }
        let content = scalars::string(token.text).map(Some);
        content.map_err(|problem| JsonError::Token(self.position(token), problem.to_owned()))
    }

    fn require(&self, token: Token<'a>, bracket: &[u8]) -> Result<(), JsonError> {
        if token.text == bracket {
            return Ok(());
        }
        self.string(token)?;
        let problem = format!("unexpected token {}", shown(token));
        Err(JsonError::Token(self.position(token), problem))
    }

    /// Returns `line:column`. Both start at 1, and columns count characters.
    fn position(&self, token: Token<'a>) -> String {
        let before = String::from_utf8_lossy(&self.text[..token.offset]);
        let line = before.matches('\n').count() + 1;
        let last_line = before.rsplit('\n').next().unwrap_or_default();
        let column = last_line.chars().count() + 1;
        format!("{line}:{column}")
    }
}

fn ignored_field(message: &MessageDescriptor, name: &str) -> String {
    // A wrongly built login can have its password in the place of a name.
    let has_secret = message.get_field_by_name("password").is_some();
    let name = if has_secret { "(hidden)" } else { name };
    format!(
        "{} has no field '{}', so it is ignored; {}",
        message.name(),
        excerpt(name.as_bytes()),
        known_fields(message)
    )
}

fn ignored_value(values: &EnumDescriptor, name: &str) -> String {
    let known: Vec<String> = values
        .values()
        .map(|value| value.name().to_owned())
        .collect();
    format!(
        "{} has no value '{}', so it is ignored; use one of {}",
        values.name(),
        excerpt(name.as_bytes()),
        known.join(", ")
    )
}

fn known_fields(message: &MessageDescriptor) -> String {
    let known: Vec<String> = message
        .fields()
        .map(|field| field.name().to_owned())
        .collect();
    if known.is_empty() {
        return "this request has no fields".to_owned();
    }
    format!("use one of {}", known.join(", "))
}

fn shown(token: Token<'_>) -> Cow<'_, str> {
    String::from_utf8_lossy(token.text)
}

#[cfg(test)]
mod tests {
    use super::super::methods;
    use super::super::writer::{Style, write};
    use super::*;

    /// Parses `text` as a request to `path`, and converts the result back to JSON.
    fn request(path: &str, text: &str) -> String {
        let (input, mut written) = (&methods::find(path).unwrap().input, Vec::new());
        write(
            input,
            &encode(path, text).unwrap(),
            Style::Gateway,
            &mut written,
        )
        .unwrap();
        String::from_utf8(written).unwrap()
    }

    fn encode(path: &str, text: &str) -> Result<Vec<u8>, JsonError> {
        let (input, mut encoded) = (&methods::find(path).unwrap().input, Vec::new());
        read(input, text.as_bytes(), &mut encoded).map(|_| encoded)
    }

    #[test]
    fn fields_and_values_may_be_written_in_several_ways() {
        let expected = r#"{"key":"+/8=","range_end":"AA==","limit":"5","sort_order":"DESCEND"}"#;
        for text in [
            r#"{"key":"+/8=","range_end":"AA==","limit":5,"sort_order":"DESCEND"}"#,
            r#"{"key":"-_8","rangeEnd":"AA","limit":"5","sortOrder":2,"revision":null,"x":[{}]}"#,
        ] {
            assert_eq!(request("kv/range", text), expected);
        }
        let urls = r#"{"ID":"18446744073709551615","peerURLs":["http://a:1"]}"#;
        assert_eq!(request("cluster/member/update", urls), urls);
        assert_eq!(request("kv/range", ""), "{}");
        let compare =
            r#"{"compare":[{"target":"MOD","key":"YQ=="}],"success":[{"request_put":{}}]}"#;
        assert_eq!(request("kv/txn", compare), compare);
    }

    #[test]
    fn default_values_are_encoded_only_in_lists_and_oneofs() {
        let size = |path, text| encode(path, text).unwrap().len();
        assert_eq!(size("kv/put", r#"{"key":"","lease":0,"prev_kv":false}"#), 0);
        assert_eq!(size("kv/put", r#"{"key":"AA=="}"#), 3);
        assert_eq!(size("kv/txn", r#"{"compare":[{"version":0}]}"#), 4);
        assert_eq!(size("cluster/member/add", r#"{"peerURLs":[""]}"#), 2);
    }

    #[test]
    fn an_unknown_field_cannot_cause_an_empty_password() {
        for (call, fields, is_refused) in [
            ("add", r#""passwd":"secret""#, true),
            ("add", r#""password":"","secret":"password""#, true),
            ("add", r#""options":{"nopassword":true}"#, true),
            ("add", r#""hashedPassword":"AA==","passwd":"secret""#, true),
            ("changepw", r#""Password":"secret""#, true),
            ("add", r#""password":"""#, false),
            ("add", r#""password":"secret","roles":[]"#, false),
            ("add", r#""options":{"no_password":true},"roles":[]"#, false),
            ("changepw", r#""hashedPassword":"AA==","roles":[]"#, false),
        ] {
            let (path, text) = (
                format!("auth/user/{call}"),
                format!(r#"{{"name":"ann",{fields}}}"#),
            );
            let error = encode(&path, &text).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), is_refused, "{text}");
            assert!(!error.unwrap_or_default().contains("secret"));
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let nested =
            |levels| r#"{"success":[{"request_txn":"#.repeat(levels) + "{}" + &"}]}".repeat(levels);
        assert_eq!(request("kv/txn", &nested(50)), nested(50));
        let error = |levels| encode("kv/txn", &nested(levels)).unwrap_err().to_string();
        assert!(error(1000).ends_with("exceeded max recursion depth"));
        assert!(error(4000).ends_with("exceeded max depth"));
    }
}
