//! Reads option values from the command line, environment variables or a configuration file.
//!
//! The rules are those of etcd and Go's `flag` package:
//!
//! - A flag starts with one or two dashes. A boolean takes a value only after `=`.
//! - A positional argument is an error.
//! - Setting both a flag and its environment variable is an error, because it is ambiguous.
//! - With a configuration file, flags and variables are parsed but ignored.

use std::collections::HashMap;
use std::path::Path;

use serde_json::Value as Json;

use super::ConfigError;
use super::flags::{self, FLAGS, Fate, Flag, Key, VARIABLE_PREFIX};
use super::value::{Typed, Value};

/// The options that were given, each with its value.
#[derive(Debug, Default)]
pub(super) struct Values {
    given: HashMap<&'static str, Value>,
    is_from_file: bool,
}

impl Values {
    /// Parses the arguments after the program name. If a flag is repeated, the last value wins.
    pub(super) fn from_args(args: impl IntoIterator<Item = String>) -> Result<Values, ConfigError> {
        let mut values = Values::default();
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            let body = match arg.strip_prefix('-') {
                None | Some("") => return Err(ConfigError::Leftover(arg)),
                Some(body) => body.strip_prefix('-').unwrap_or(body),
            };
            if body.is_empty() {
                // `--` ends the flags. Any argument after it is an error.
                return args
                    .next()
                    .map_or(Ok(values), |arg| Err(ConfigError::Leftover(arg)));
            }
            if body.starts_with(['-', '=']) {
                return Err(ConfigError::BadSyntax(arg));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            let name = if name == "h" { "help" } else { name };
            let flag =
                flags::find(name).ok_or_else(|| ConfigError::UnknownFlag(name.to_owned()))?;
            let text = match value {
                Some(text) => text,
                None if flag.kind.is_switch() => "true".to_owned(),
                None => args.next().ok_or(ConfigError::NoArgument(flag.name))?,
            };
            let value = flag
                .kind
                .parse(&text)
                .map_err(|reason| ConfigError::BadArgument {
                    flag: flag.name,
                    text,
                    reason,
                })?;
            values.given.insert(flag.name, value);
        }
        Ok(values)
    }

    /// Adds values from environment variables. An unknown `ETCD_` variable causes only a warning,
    /// because container images set some, such as `ETCD_VER`.
    pub(super) fn add_variables(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
        notices: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        let mut from_variables = HashMap::new();
        for (name, text) in variables {
            if !name.starts_with(VARIABLE_PREFIX) {
                continue;
            }
            let is_asked = |flag: &&Flag| !matches!(flag.name, "version" | "help");
            let flag = FLAGS
                .iter()
                .filter(is_asked)
                .find(|flag| flag.variable() == name);
            let Some(flag) = flag else {
                notices.push(format!("unrecognized environment variable {name}"));
                continue;
            };
            if self.given.contains_key(flag.name) {
                return Err(ConfigError::ShadowedVariable {
                    name,
                    flag: flag.name,
                });
            }
            if text.is_empty() {
                continue;
            }
            let value = flag
                .kind
                .parse(&text)
                .map_err(|reason| ConfigError::BadVariable { name, text, reason })?;
            from_variables.insert(flag.name, value);
        }
        self.given.extend(from_variables);
        Ok(())
    }

    /// Reads a YAML or JSON file. Keys are case-insensitive, and unknown keys are ignored.
    pub(super) fn from_file(path: &Path) -> Result<Values, ConfigError> {
        let error = |reason: String| ConfigError::BadFile {
            path: path.to_owned(),
            reason,
        };
        let text = std::fs::read_to_string(path).map_err(|e| error(e.to_string()))?;
        // Skip the byte order mark that Windows editors add.
        let text = text.trim_start_matches('\u{feff}');
        let root: Json = serde_norway::from_str(text).map_err(|e| error(e.to_string()))?;
        if !matches!(root, Json::Object(_) | Json::Null) {
            return Err(error("must be a mapping of options".to_owned()));
        }
        let mut values = Values {
            given: HashMap::new(),
            is_from_file: true,
        };
        for flag in FLAGS.iter().filter(|flag| !flag.file_key.is_empty()) {
            let found = flag
                .file_key
                .split('/')
                .try_fold(&root, |json, key| entry(json, key));
            let Some(json) = found else { continue };
            let value = flag
                .kind
                .read_from_file(json)
                .map_err(|reason| error(format!("{}: {reason}", flag.file_key)))?;
            values.given.extend(value.map(|value| (flag.name, value)));
        }
        Ok(values)
    }

    /// Moves the value of each renamed flag to its new name, unless that is set too. Removes and
    /// returns the old flags that have become feature gates.
    pub(super) fn take_old_names(&mut self, notices: &mut Vec<String>) -> Vec<(String, bool)> {
        let mut gates = Vec::new();
        for flag in FLAGS {
            let new = match flag.fate {
                Fate::RenamedTo(new) => format!("--{new}"),
                Fate::Gate(gate) => format!("--feature-gates={gate}"),
                _ => continue,
            };
            let Some(value) = self.given.remove(flag.name) else {
                continue;
            };
            notices.push(format!("--{} is deprecated, use {new}", flag.name));
            match (flag.fate, value) {
                (Fate::Gate(gate), Value::Bool(is_on)) => gates.push((gate.to_owned(), is_on)),
                (Fate::RenamedTo(new), value) => {
                    self.given.entry(new).or_insert(value);
                }
                (fate, value) => unreachable!("{fate:?} has a {value:?}"),
            }
        }
        gates
    }

    pub(super) fn is_from_file(&self) -> bool {
        self.is_from_file
    }

    pub(super) fn is_given<T>(&self, key: Key<T>) -> bool {
        self.given.contains_key(key.flag.name)
    }

    /// The value of an option: as given, or its default.
    pub(super) fn get<T: Typed>(&self, key: Key<T>) -> T {
        let Flag {
            name,
            kind,
            default,
            ..
        } = key.flag;
        let given = self.given.get(name).cloned();
        let value = given.unwrap_or_else(|| kind.parse(default).expect("defaults are valid"));
        T::take(value).expect("a row's kind is that of its type")
    }

    /// Whether the option differs from its default. Manifests often spell out defaults, which
    /// should cause no warning.
    pub(super) fn is_moved(&self, flag: &Flag) -> bool {
        self.given
            .get(flag.name)
            .is_some_and(|value| flag.kind.parse(flag.default).as_ref() != Ok(value))
    }

    /// Whether the option was set, even to its default.
    pub(super) fn is_named(&self, flag: &Flag) -> bool {
        self.given.contains_key(flag.name)
    }

    /// Formats the given options as a command line, in table order, with secrets hidden.
    pub(super) fn to_line(&self) -> String {
        let given = FLAGS.iter().filter_map(|flag| {
            let value = self.given.get(flag.name)?;
            Some(match flag.is_secret() {
                true => format!("--{}=...", flag.name),
                false => format!("--{}={value}", flag.name),
            })
        });
        given.collect::<Vec<String>>().join(" ")
    }
}

/// The value of an environment variable. An empty value counts as unset.
pub(super) fn value_of<'a>(variables: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let found = variables.iter().find(|(other, _)| other == name);
    let value = found.map(|(_, value)| value.as_str());
    value.filter(|value| !value.is_empty())
}

/// Looks up `key` in a mapping: first exactly, then ignoring case.
fn entry<'a>(json: &'a Json, key: &str) -> Option<&'a Json> {
    let entries = json.as_object()?;
    let other_case = || {
        let mut entries = entries.iter();
        entries.find(|(name, _)| name.eq_ignore_ascii_case(key))
    };
    entries.get(key).or_else(|| Some(other_case()?.1))
}
