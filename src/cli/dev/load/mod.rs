//! Reads the file of `--load`. Its content decides what it is, not its name.

mod tags;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use indexmap::IndexMap;
use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};

use crate::config::check_depth;

/// The limit for a text file, and for its keys and values once YAML's aliases are expanded.
const MAX_BYTES: usize = 256 << 20;

type KeysAndValues = Vec<(Vec<u8>, Vec<u8>)>;

/// A snapshot is a bbolt file, which has its magic number after a page header of 16 bytes.
const HEADER_BYTES: usize = 16;
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

pub(super) enum InitialData {
    /// A regular file. Only its first bytes have been checked.
    Snapshot(PathBuf),
    /// Keys and values, in the file's order.
    Keys(KeysAndValues),
}

impl InitialData {
    /// A restore must seek, so a snapshot from a pipe is copied into `dir`.
    pub(super) fn read(path: &Path, dir: &Path) -> Result<InitialData, String> {
        let mut file = File::open(path).map_err(|error| error.to_string())?;
        let mut bytes = Vec::new();
        let mut start = (&mut file).take((HEADER_BYTES + BOLT_MAGIC.len()) as u64);
        start
            .read_to_end(&mut bytes)
            .map_err(|error| error.to_string())?;
        if bytes.get(HEADER_BYTES..) == Some(&BOLT_MAGIC) {
            if path.is_file() {
                return Ok(InitialData::Snapshot(path.to_owned()));
            }
            let copy = dir.join("snapshot.db");
            File::create(&copy)
                .and_then(|mut copy| io::copy(&mut bytes.as_slice().chain(file), &mut copy))
                .map_err(|error| format!("cannot copy it to {}: {error}", copy.display()))?;
            return Ok(InitialData::Snapshot(copy));
        }

        let mut rest = file.take(MAX_BYTES as u64);
        rest.read_to_end(&mut bytes)
            .map_err(|error| error.to_string())?;
        if bytes.len() > MAX_BYTES {
            return Err(format!(
                "it is larger than {} MiB; load a snapshot instead",
                MAX_BYTES >> 20
            ));
        }
        parse(&bytes).map(InitialData::Keys).map_err(|reason| {
            format!(
                "{reason}; the file must be a snapshot, the output of `etcdctl get -w json`, or a \
                 JSON or YAML map such as {{\"/key\": \"value\"}}, with quotes around a value that \
                 is a map or a list"
            )
        })
    }
}

fn parse(bytes: &[u8]) -> Result<KeysAndValues, String> {
    // A byte order mark selects UTF-16, and is removed.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        return Err("it is not UTF-8 or UTF-16 text".to_owned());
    }
    let text: &str = &text;
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }
    if text.starts_with("\"ClusterID\" : ") {
        return Err("it is the output of `-w fields`: repeat the get with `-w json`".to_owned());
    }
    if let Ok(response) = serde_json::from_str::<GetOutput>(text) {
        if response.more == Some(true) {
            return Err("it has \"more\":true, so it lacks keys: repeat the get without --limit, or remove that field".to_owned());
        }
        let decode = |text: &str| {
            BASE64_STANDARD
                .decode(text)
                .map_err(|error| format!("kvs has invalid base64: {error}"))
        };
        return response
            .kvs
            .iter()
            .map(|pair| Ok((decode(&pair.key)?, decode(&pair.value)?)))
            .collect();
    }
    // The YAML parser also reads JSON, but it refuses surrogate pairs and very long keys.
    let pairs: Pairs = match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => serde_json::from_str(&quote_scalars(text)).map_err(|error| error.to_string())?,
        Err(error) if is_meant_as_json(text) => return Err(format!("it is broken JSON: {error}")),
        Err(_) => parse_yaml(text)?,
    };
    Ok(pairs
        .0
        .into_iter()
        .map(|(key, value)| (key.into(), value.into()))
        .collect())
}

/// What `etcdctl get -w json` prints.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct GetOutput {
    #[serde(default, rename = "count")]
    _count: IgnoredAny,
    #[serde(default)]
    more: Option<bool>,
    #[serde(rename = "header")]
    _header: BTreeMap<String, IgnoredAny>,
    #[serde(default)]
    kvs: Vec<PrintedPair>,
}

#[derive(serde::Deserialize)]
struct PrintedPair {
    key: String,
    #[serde(default)]
    value: String,
}

/// YAML accepts much broken JSON, and makes wrong keys of it. `{a: b}` is still YAML.
fn is_meant_as_json(text: &str) -> bool {
    let begins =
        |text: &str, marks: &[&str]| marks.iter().any(|mark| text.trim_start().starts_with(mark));
    match text.trim_start().strip_prefix('{') {
        Some(rest) => begins(rest, &["\"", "“", "”", "„", "/*", "//"]),
        None => begins(text, &["/* ", "// "]),
    }
}

fn parse_yaml(text: &str) -> Result<Pairs, String> {
    check_depth(text)?;
    if text.lines().any(|line| line.starts_with("%TAG")) {
        return Err("the YAML directive %TAG is not supported: remove it".to_owned());
    }
    let mut documents = serde_norway::Deserializer::from_str(text);
    let first = documents.next().ok_or("it is empty")?;
    let pairs = Pairs::deserialize(first).map_err(|error| error.to_string())?;
    // A last line `---` begins an empty document.
    for document in documents {
        let content =
            Option::<IgnoredAny>::deserialize(document).map_err(|error| error.to_string())?;
        if content.is_some() {
            return Err("it has more than one YAML document".to_owned());
        }
    }
    let tagged = tags::first_tagged(text).map_err(|error| error.to_string())?;
    if let Some((position, tag)) = tagged {
        let key = pairs.0.keys().nth(position).map_or("", String::as_str);
        return Err(format!(
            "the key {key:?} has the YAML tag {tag:?}, which is not supported: put quotes around text that begins with !"
        ));
    }
    Ok(pairs)
}

/// Puts quotes around the numbers and words of valid JSON, so that they are read as they are written.
fn quote_scalars(json: &str) -> String {
    let mut quoted = String::with_capacity(json.len());
    let mut in_string = false;
    let mut is_escaped = false;
    let mut in_scalar = false;
    for character in json.chars() {
        let is_scalar = !in_string && !"{}[]:,\" \t\r\n".contains(character);
        if is_scalar != in_scalar {
            quoted.push('"');
        }
        quoted.push(character);
        in_scalar = is_scalar;
        if character == '"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    // The whole text may be one number.
    if in_scalar {
        quoted.push('"');
    }
    quoted
}

/// A map without empty or repeated keys.
#[derive(Default)]
struct Pairs(IndexMap<String, String>);

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Pairs, D::Error> {
        deserializer.deserialize_map(Pairs::default())
    }
}

impl<'de> Visitor<'de> for Pairs {
    type Value = Pairs;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Pairs, A::Error> {
        let mut bytes = 0;
        while let Some((key, value)) = map.next_entry::<String, String>()? {
            bytes += key.len() + value.len();
            if bytes > MAX_BYTES {
                return Err(A::Error::custom(format!(
                    "its aliases expand to more than {} MiB",
                    MAX_BYTES >> 20
                )));
            }
            if key.is_empty() {
                return Err(A::Error::custom("a key is empty"));
            }
            if self.0.contains_key(&key) {
                return Err(A::Error::custom(format!("the key {key:?} occurs twice")));
            }
            self.0.insert(key, value);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_would_be_misread_is_refused() {
        for (text, cause) in [
            (r#"{"header":{},"kvs":[],"more":true}"#, "--limit"),
            (
                "a: 1\nb: !secret\nc: 2",
                r#""b" has the YAML tag "!secret""#,
            ),
            ("a: !ENV ${HOME}", r#""!ENV""#),
            ("a: !<tag:example.com,2000:s> x", "example.com"),
            (
                "%TAG !e! tag:yaml.org,2002:\n---\na: !e!binary YQ==",
                "%TAG",
            ),
            ("\"ClusterID\" : 1\n\"Key\" : \"a\"\n", "-w fields"),
            ("a: ! b", r#""!""#),
            ("!x a: b", r#""!x""#),
            ("a:\n  !!binary YWJj", r#""!!binary""#),
            ("a: &v !!binary YWJj", r#""!!binary""#),
            ("{a: !<tag:yaml.org,2002:binary> YWJj}", r#""!!binary""#),
            ("a: 1\n---\nb: 2", "more than one"),
        ] {
            let error = parse(text.as_bytes()).expect_err(text);
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn exclamation_marks_and_empty_documents_do_no_harm() {
        for (text, value) in [
            ("a: hi!! !there", "hi!! !there"),
            ("a: '!!binary x'", "!!binary x"),
            ("a: |\n  b: !!binary x\n", "b: !!binary x\n"),
            ("--- !!map\na: !!str 1.10", "1.10"),
            ("a: 1 # !tag\n---\n", "1"),
        ] {
            assert_eq!(
                parse(text.as_bytes()),
                Ok(vec![("a".into(), value.into())]),
                "{text}"
            );
        }
    }
}
