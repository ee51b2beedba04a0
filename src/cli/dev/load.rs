//! Reads the file of `--load`. Its content decides what it is, not its name.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use indexmap::IndexMap;
use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};

/// A snapshot is a bbolt file, which has its magic number after a page header of 16 bytes.
const HEADER_BYTES: usize = 16;
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

pub(super) enum InitialData {
    /// A regular file. Only its first bytes have been checked.
    Snapshot(PathBuf),
    /// Keys and values, in the file's order.
    Keys(Vec<(String, String)>),
}

impl InitialData {
    /// A restore must seek, so a snapshot from a pipe is copied into `dir`.
    pub(super) fn read(path: &Path, dir: &Path) -> Result<InitialData, String> {
        let mut file = File::open(path).map_err(|error| error.to_string())?;
        let mut bytes = Vec::new();
        let mut start = (&mut file).take((HEADER_BYTES + BOLT_MAGIC.len()) as u64);
        (start.read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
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
        (file.read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
        parse(&bytes).map(InitialData::Keys).map_err(|reason| {
            format!(
                "{reason}; the file must be a snapshot, or a JSON or YAML map such as \
                 {{\"/key\": \"value\"}}, with quotes around a value that is a map or a list"
            )
        })
    }
}

fn parse(bytes: &[u8]) -> Result<Vec<(String, String)>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text")?;
    // Skip the byte order mark that Windows editors add.
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }
    // The YAML parser also reads JSON, but it refuses surrogate pairs and very long keys.
    let pairs: Pairs = match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => serde_json::from_str(&quote_scalars(text)).map_err(|error| error.to_string())?,
        Err(_) => serde_norway::from_str(text).map_err(|error| error.to_string())?,
    };
    Ok(pairs.0.into_iter().collect())
}

/// Puts quotes around the numbers and words of valid JSON, so that they are read as they are written.
fn quote_scalars(json: &str) -> String {
    let mut quoted = String::with_capacity(json.len());
    let (mut in_string, mut is_escaped, mut in_scalar) = (false, false, false);
    for character in json.chars() {
        let is_scalar = !in_string && !"{}[]:,\" \t\r\n".contains(character);
        if is_scalar != in_scalar {
            quoted.push('"');
        }
        quoted.push(character);
        in_scalar = is_scalar;
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
    }
    // The whole text may be one number.
    quoted.extend(in_scalar.then_some('"'));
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
        while let Some((key, value)) = map.next_entry::<String, String>()? {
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
