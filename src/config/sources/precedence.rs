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

use indexmap::IndexMap;

use super::file;
use crate::config::ConfigError::{self, Invalid, Usage};
use crate::config::flags::{self, FLAGS, Flag, Key, Support, VARIABLE_PREFIX};
use crate::config::value::{FlagValue, Typed};

/// Environment variables by name, in their original order.
pub(crate) type Variables = IndexMap<String, String>;

/// The options that were given, each with its value.
#[derive(Debug, Default)]
pub(crate) struct FlagValues {
    given: HashMap<&'static str, FlagValue>,
    pub(crate) is_from_file: bool,
}

impl FlagValues {
    /// Parses the arguments after the program name. If a flag is repeated, the last value wins.
    pub(crate) fn from_args(
        args: impl IntoIterator<Item = String>,
    ) -> Result<FlagValues, ConfigError> {
        let mut values = FlagValues::default();
        let mut args = args.into_iter();
        let positional = |arg: String| Err(Invalid(format!("{arg:?} is not a valid flag")));
        while let Some(arg) = args.next() {
            let body = match arg.strip_prefix('-') {
                None | Some("") => return positional(arg),
                // `--` ends the flags.
                Some("-") => return args.next().map_or(Ok(values), positional),
                Some(body) => body.strip_prefix('-').unwrap_or(body),
            };
            if body.starts_with(['-', '=']) {
                return Err(Usage(format!("not a flag: {arg}")));
            }
            let name = match body.split_once('=').map_or(body, |(name, _)| name) {
                "h" => "help",
                name => name,
            };
            let flag = flags::find(name).ok_or_else(|| unknown_flag(name))?;
            let text = match body.split_once('=') {
                Some((_, text)) => Some(text.to_owned()),
                None if flag.kind.is_switch() => Some("true".to_owned()),
                None => args.next(),
            };
            let text = text.ok_or_else(|| Usage(format!("flag needs a value: --{name}")))?;
            let bad = |reason| Usage(format!("invalid value {text:?} for flag -{name}: {reason}"));
            let value = flag.kind.parse(&text).map_err(bad)?;
            values.given.insert(flag.name, value);
        }
        Ok(values)
    }

    /// Adds values from environment variables. An unknown `ETCD_` variable causes only a warning,
    /// because container images set some, such as `ETCD_VER`.
    pub(crate) fn add_variables(
        &mut self,
        variables: Variables,
        notices: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        for (name, text) in variables {
            let flag = FLAGS.iter().find(|flag| flags::variable(flag.name) == name);
            let Some(flag) = flag.filter(|flag| flag.has_variable()) else {
                notices.extend(unknown_variable(&name));
                continue;
            };
            if self.is_given(flag) {
                return Err(Invalid(format!(
                    "environment variable {name} conflicts with flag --{}; set only one of them",
                    flag.name
                )));
            }
            if !text.is_empty() {
                let value = flag.kind.parse(&text).map_err(|reason| {
                    Invalid(format!(
                        "invalid value {text:?} for environment variable {name}: {reason}"
                    ))
                })?;
                self.given.insert(flag.name, value);
            }
        }
        Ok(())
    }

    pub(crate) fn from_file(
        path: &Path,
        notices: &mut Vec<String>,
    ) -> Result<FlagValues, ConfigError> {
        Ok(FlagValues {
            given: file::read(path, notices)?,
            is_from_file: true,
        })
    }

    /// Moves the value of each renamed flag to the new flag, unless the new flag is also set. Old
    /// flags that have become feature gates are returned in the syntax of `--feature-gates`.
    pub(crate) fn take_old_names(&mut self, notices: &mut Vec<String>) -> String {
        let mut gates = String::new();
        for flag in FLAGS {
            let new = match (flag.support, self.given.get(flag.name).cloned()) {
                (Support::RenamedTo(new), Some(value)) => {
                    self.given.entry(new).or_insert(value);
                    format!("--{new}")
                }
                (Support::Gate(gate), Some(value)) => {
                    gates += &format!("{gate}={value},");
                    format!("--feature-gates={gate}")
                }
                _ => continue,
            };
            notices.push(format!("--{} is deprecated, use {new}", flag.name));
        }
        gates
    }

    /// Returns the option's value, or its default if the option was not set.
    pub(crate) fn get<T: Typed>(&self, Key { flag, .. }: Key<T>) -> T {
        let default = || flag.kind.parse(flag.default).expect("defaults are valid");
        let value = self.given.get(flag.name).cloned().unwrap_or_else(default);
        T::take(value).expect("a row's kind is that of its type")
    }

    pub(crate) fn set(&mut self, Key { flag, .. }: Key<String>, text: &str) {
        let value = flag.kind.parse(text).expect("any text is a valid string");
        self.given.insert(flag.name, value);
    }

    /// Whether the option differs from its default. Manifests often spell out defaults, which
    /// should cause no warning.
    pub(crate) fn differs_from_default(&self, flag: &Flag) -> bool {
        self.given
            .get(flag.name)
            .is_some_and(|value| flag.kind.parse(flag.default).as_ref() != Ok(value))
    }

    /// Whether the option was set, even to its default.
    pub(crate) fn is_given(&self, flag: &Flag) -> bool {
        self.given.contains_key(flag.name)
    }

    /// Formats the given options as a command line, in table order, with secrets hidden.
    pub(crate) fn to_line(&self) -> String {
        let given = FLAGS.iter().filter_map(|flag| {
            let value = self.given.get(flag.name)?;
            Some(match flag.is_secret {
                true => format!("--{}=...", flag.name),
                false => format!("--{}={value}", flag.name),
            })
        });
        given.collect::<Vec<String>>().join(" ")
    }
}

/// The warning for a variable that sets no flag, if it seems to be meant for this server.
fn unknown_variable(name: &str) -> Option<String> {
    let text = format!("unrecognized environment variable {name}");
    match flags::meant_by_variable(name).map(|flag| flags::variable(flag.name)) {
        Some(meant) => Some(format!("{text}; did you mean {meant}?")),
        None => name.starts_with(VARIABLE_PREFIX).then_some(text),
    }
}

fn unknown_flag(name: &str) -> ConfigError {
    Usage(match flags::most_similar(name) {
        Some(similar) => format!("unknown flag: --{name}; did you mean --{}?", similar.name),
        None => format!("unknown flag: --{name}"),
    })
}

/// The value of an environment variable. An empty value counts as unset.
pub(crate) fn value_of<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    let value = variables.get(name).map(String::as_str);
    value.filter(|value| !value.is_empty())
}
