//! All options, each with its name, type, default, help text and how far stele supports it.
//!
//! [`table`] lists every option of etcd, because stele must start with any existing unit file,
//! manifest or compose file. The parsers, `--help`, the man page, the shell completions and the
//! warnings about ignored options are all derived from it. This file defines what a row is.

use std::marker::PhantomData;

use super::features::FeatureGate;
use super::value::FlagKind;
use Group::*;
pub(super) use table::*;

/// Defines a [`Key`] for each row of the table that has a name, and the list `FLAGS`.
macro_rules! flags {
    ($($group:ident {
        $($(#[doc = $help:literal])* $($key:ident)? $(_)?: $type:ty = $flag:expr;)*
    })*) => {
        use crate::config::flags::{Flag, Group, Key};
        use crate::config::value::Typed;

        $($(flags! {
            @key $($key)?: $type = $flag.complete(Group::$group, <$type>::KIND, concat!($($help),*))
        })*)*

        pub(in crate::config) const FLAGS: &[Flag] =
            &[$($($flag.complete(Group::$group, <$type>::KIND, concat!($($help),*)),)*)*];
    };
    (@key $key:ident: $type:ty = $flag:expr) => {
        pub(in crate::config) const $key: Key<$type> = Key::new(&$flag);
    };
    (@key: $type:ty = $flag:expr) => {};
}

mod table;

/// One option: a flag, its environment variable and its key in a configuration file.
pub(super) struct Flag {
    /// The name without leading dashes. The environment variable is derived from it.
    pub(super) name: &'static str,
    pub(super) kind: FlagKind,
    /// The default value, written as on the command line.
    pub(super) default: &'static str,
    pub(super) group: Group,
    pub(super) support: Support,
    /// The option's key in a configuration file, with `/` between nested keys. Empty if the option
    /// cannot be set in a file.
    pub(super) file_key: &'static str,
    /// Whether the value is hidden when options are printed.
    pub(super) is_secret: bool,
    pub(super) help: &'static str,
}

/// A typed reference to a flag. Reading an unknown flag, or using the wrong type, does not compile.
pub(super) struct Key<T> {
    pub(super) flag: &'static Flag,
    value: PhantomData<T>,
}

impl<T> Key<T> {
    const fn new(flag: &'static Flag) -> Key<T> {
        let value = PhantomData;
        Key { flag, value }
    }
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Key<T> {
        *self
    }
}

impl<T> Copy for Key<T> {}

/// Headings of the help text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Stele,
    /// Flags that etcd has removed. The help text does not show them.
    Old,
}

impl Group {
    /// The groups and their headings, in the order in which the help text shows them.
    pub(super) const SHOWN: [(Group, &str); 10] = [
        (Member, "Member"),
        (Clustering, "Clustering"),
        (Security, "Security"),
        (Auth, "Auth"),
        (Monitoring, "Profiling and monitoring"),
        (Logging, "Logging"),
        (Tracing, "Distributed tracing"),
        (Features, "Features"),
        (Unsafe, "Unsafe"),
        (Stele, "Only in stele"),
    ];
}

/// How a given option is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    Works,
    /// Not implemented yet. The option is ignored with a warning.
    Later(&'static str),
    /// Does not apply to stele. The option is ignored with a warning.
    NoCounterpart(&'static str),
    /// Would decide which cluster a new member joins, so a first start fails. Later ones warn.
    Refused(&'static str),
    /// An older name of another flag.
    RenamedTo(&'static str),
    /// An older name of a feature gate.
    Gate(FeatureGate),
    /// Obsolete in etcd too. The option is ignored with a warning.
    Dropped,
}

/// Declares a supported flag. [`Flag::complete`] fills in its kind, group and help text.
const fn flag(name: &'static str, default: &'static str) -> Flag {
    Flag {
        name,
        kind: FlagKind::Text,
        default,
        group: Old,
        support: Support::Works,
        file_key: name,
        is_secret: false,
        help: "",
    }
}

/// Declares `experimental-NAME` as an old name of the flag `NAME`. Both must have the same type.
const fn renamed(name: &'static str) -> Flag {
    let (_, new) = name.split_at("experimental-".len());
    flag(name, "").support(Support::RenamedTo(new))
}

/// Declares an old flag that a feature gate has replaced.
const fn gate(name: &'static str, gate: FeatureGate) -> Flag {
    flag(name, "false").support(Support::Gate(gate))
}

/// Declares a flag that has had no effect since etcd 2.0. It needs no value.
const fn dropped(name: &'static str) -> Flag {
    let mut flag = flag(name, "").obsolete().not_in_file();
    flag.kind = FlagKind::Switch;
    flag
}

impl Flag {
    pub(super) fn has_variable(&self) -> bool {
        !matches!(self.name, "version" | "help")
    }

    const fn support(mut self, support: Support) -> Flag {
        self.support = support;
        self
    }

    const fn later(self, why: &'static str) -> Flag {
        self.support(Support::Later(why))
    }

    const fn no_counterpart(self, why: &'static str) -> Flag {
        self.support(Support::NoCounterpart(why))
    }

    const fn refused(self, why: &'static str) -> Flag {
        self.support(Support::Refused(why))
    }

    const fn obsolete(self) -> Flag {
        self.support(Support::Dropped)
    }

    const fn file(mut self, key: &'static str) -> Flag {
        self.file_key = key;
        self
    }

    const fn not_in_file(self) -> Flag {
        self.file("")
    }

    const fn one_of(mut self, choices: &'static [&'static str]) -> Flag {
        self.kind = FlagKind::Choice(choices);
        self
    }

    /// Marks a number of bytes.
    const fn size(mut self) -> Flag {
        self.kind = FlagKind::Size;
        self
    }

    const fn milliseconds(mut self) -> Flag {
        self.kind = FlagKind::Milliseconds;
        self
    }

    const fn secret(mut self) -> Flag {
        self.is_secret = true;
        self
    }

    /// Adds the row's group, type and comment. A kind that the row has set itself stays.
    const fn complete(mut self, group: Group, kind: FlagKind, help: &'static str) -> Flag {
        self.kind = match (self.kind, kind) {
            (FlagKind::Text, _) => kind,
            (FlagKind::Size, FlagKind::Int) => FlagKind::SignedSize,
            (own, _) => own,
        };
        self.group = group;
        self.help = help.trim_ascii();
        self
    }
}

/// The name of a flag's environment variable.
pub(super) fn variable(flag: &str) -> String {
    VARIABLE_PREFIX.to_owned() + &flag.to_uppercase().replace('-', "_")
}

/// The prefix of the flags' environment variables.
pub(super) const VARIABLE_PREFIX: &str = "ETCD_";

pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// The names of the flags whose values must not be shown.
pub(crate) fn secret_flags() -> Vec<&'static str> {
    let secret = FLAGS.iter().filter(|flag| flag.is_secret);
    secret.map(|flag| flag.name).collect()
}

/// Suggests a flag for a mistyped name. It may lack `stele-`, or one letter in three may differ.
pub(super) fn most_similar(name: &str) -> Option<&'static Flag> {
    let name = name.to_lowercase();
    if let Some(flag) = find(&format!("stele-{name}")) {
        return Some(flag);
    }
    FLAGS
        .iter()
        .filter(|flag| flag.group != Old)
        .map(|flag| (strsim::osa_distance(&name, flag.name), flag))
        .filter(|(edits, flag)| edits * 3 <= flag.name.len())
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, flag)| flag)
}

/// The flag that an unknown variable was probably meant for: its name is one letter off, or has the
/// wrong prefix, as in `STELE_CONSOLE`.
pub(super) fn meant_by_variable(name: &str) -> Option<&'static Flag> {
    let name = name.to_lowercase().replace('_', "-");
    let rest = name.strip_prefix("etcd-").or(name.strip_prefix("stele-"))?;
    let is_meant = |flag: &&Flag| {
        let names = [flag.name, flag.name.trim_start_matches("stele-")];
        flag.group != Old
            && flag.has_variable()
            && names.iter().any(|it| strsim::osa_distance(rest, it) <= 1)
    };
    FLAGS.iter().find(is_meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_names_and_defaults_of_etcd() {
        let table = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/flags.tsv"));
        let rows = table
            .lines()
            .skip_while(|line| !line.starts_with("flag\t"))
            .skip(1);
        let ours = FLAGS.iter().filter(|flag| flag.group != Stele);
        assert_eq!(ours.count(), rows.clone().count());
        for row in rows {
            let cells: Vec<&str> = row.split('\t').collect();
            let (name, default) = (cells[0].strip_prefix("--").unwrap(), cells[4]);
            let flag = find(name).unwrap_or_else(|| panic!("--{name} is missing"));
            assert!(["(none)", &variable(name)].contains(&cells[1]), "{row}");
            assert_eq!(flag.file_key, file_key(name, cells[2]), "{row}");
            // Skip the defaults that are empty or depend on other options.
            if default.contains(['(', '$']) || default.starts_with("as the") || default == "-" {
                continue;
            }
            if flag.kind == FlagKind::Duration {
                let parse = |text| flag.kind.parse(text);
                assert_eq!(parse(flag.default), parse(default), "{row}");
            } else if !["initial-cluster", "cors"].contains(&name) {
                assert_eq!(flag.default, default, "{row}");
            }
        }
    }

    /// Converts a cell of flags.tsv to the format of `Flag::file_key`. The cell has nested keys as
    /// `a: {b: {c}}` and remarks in parentheses. An empty cell means that the key is the flag's
    /// name.
    fn file_key(name: &str, cell: &str) -> String {
        match cell.split(" (").next().unwrap() {
            "(not in file)" => String::new(),
            "" => name.to_owned(),
            keys => keys.replace(": {", "/").replace('}', ""),
        }
    }

    #[test]
    fn rows_are_consistent() {
        let mut names = std::collections::HashSet::new();
        for flag @ Flag { name, kind, .. } in FLAGS {
            assert!(names.insert(name), "{name} has two rows");
            let is_size = matches!(kind, FlagKind::Size | FlagKind::SignedSize);
            assert_eq!(is_size, name.ends_with("-bytes"), "{name}");
            if flag.support == Support::Dropped || !flag.default.is_empty() {
                kind.parse(flag.default).expect(name);
            }
            match flag.support {
                Support::RenamedTo(new) => assert_eq!(find(new).unwrap().kind, *kind, "{name}"),
                Support::Gate(_) => _ = crate::config::tests::config(&format!("--{name}")),
                _ => assert!(flag.group == Old || !flag.help.is_empty(), "{name}"),
            }
        }
    }
}
