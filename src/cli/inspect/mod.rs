//! `inspect`: shows the contents of a snapshot file, or of a stopped server's data directory.
//!
//! Every subcommand scans the history through [`InspectSource::visit`], so a directory and its
//! snapshot give the same output. Keys are kept in memory, but values are not. Nothing is written.

mod source;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, BufWriter, ErrorKind, IsTerminal as _, Write};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde::{Serialize, Serializer};

use self::source::InspectSource;
use super::client::{QuotaRows, quota_table};
use super::failure::{EXIT_ERROR, Failure};
use super::print::{printable, printable_value};
use crate::proto::field_tree;
use crate::proto::space::WriteRate;
use crate::state::mvcc::FoundChange;

#[derive(Debug, Args)]
pub(super) struct InspectOptions {
    /// A snapshot file, or the data directory of a stopped stele or etcd
    path: PathBuf,
    /// Group keys by this many slash-separated levels
    #[arg(long, default_value_t = 2)]
    depth: usize,
    #[command(subcommand)]
    view: Option<View>,
}

#[derive(Debug, Subcommand)]
enum View {
    /// Lists the keys
    List {
        /// Only keys with this prefix
        prefix: Option<OsString>,
        /// At this revision; 0: the current one
        #[arg(long, default_value_t = 0)]
        revision: i64,
    },
    /// Prints the value of one key; a protobuf value, such as a Kubernetes object, as a tree
    Get {
        /// The key
        key: OsString,
        /// At this revision; 0: the current one
        #[arg(long, alias = "rev", default_value_t = 0)]
        revision: i64,
        /// Print the exact bytes of the value, without a newline
        #[arg(long)]
        raw: bool,
    },
    /// Shows every stored version of one key
    History {
        /// The key
        key: OsString,
    },
    /// Lists the keys that differ between two revisions
    Diff {
        /// Only keys with this prefix
        prefix: Option<OsString>,
        /// The older revision
        #[arg(long)]
        from: i64,
        /// The newer revision; 0: the current one
        #[arg(long, default_value_t = 0)]
        to: i64,
    },
    /// Lists the quotas of prefixes and how much of each is used
    Quotas,
    /// Reads all data and reports any problems
    Check,
}

/// Streams the output, since it may be long.
pub(super) fn run(options: InspectOptions, is_json: bool) -> Result<(), Failure> {
    let source = InspectSource::open(&options.path)?;
    let mut printer = Printer {
        out: BufWriter::new(io::stdout().lock()),
        is_json,
    };
    let bytes = |text: Option<OsString>| text.unwrap_or_default().into_vec();
    let shown = match options.view {
        None => printer.summary(&source, options.depth),
        Some(View::List { prefix, revision }) => printer.list(&source, &bytes(prefix), revision),
        Some(View::Get { key, revision, raw }) => {
            printer.get(&source, &key.into_vec(), revision, raw)
        }
        Some(View::History { key }) => printer.history(&source, &key.into_vec()),
        Some(View::Diff { prefix, from, to }) => printer.diff(&source, &bytes(prefix), from, to),
        Some(View::Quotas) => printer.quotas(&source),
        Some(View::Check) => printer.check(&source),
    };
    match shown.and_then(|()| Ok(printer.out.flush()?)) {
        // The reader has closed the pipe, as `head` does.
        Err(Stopped::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        Err(Stopped::Output(error)) => Err(error.into()),
        Err(Stopped::Failed(failure)) => Err(failure),
        Ok(()) => Ok(()),
    }
}

/// Why the output ended early.
enum Stopped {
    Output(io::Error),
    Failed(Failure),
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Stopped {
        Stopped::Output(error)
    }
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Stopped {
        Stopped::Failed(failure)
    }
}

/// The state of a key at some revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Found {
    mod_revision: i64,
    version: i64,
    value_bytes: usize,
    lease: i64,
}

impl From<&FoundChange<'_>> for Found {
    fn from(found: &FoundChange<'_>) -> Found {
        Found {
            mod_revision: found.change.main,
            version: found.version,
            value_bytes: found.value.len(),
            lease: found.lease,
        }
    }
}

/// The live keys that begin with a prefix, as of a revision.
fn live(
    source: &InspectSource,
    prefix: &[u8],
    revision: i64,
) -> Result<BTreeMap<Box<[u8]>, Found>, Failure> {
    source.check_revision(revision)?;
    let mut live = BTreeMap::new();
    source.visit(|found| {
        let key = found.user_key;
        if found.change.main > revision || !key.starts_with(prefix) {
            return;
        }
        if found.change.is_tombstone {
            live.remove(key);
            return;
        }
        live.insert(key.into(), Found::from(found));
    })?;
    Ok(live)
}

/// The totals of one prefix.
#[derive(Debug, Default, Serialize)]
struct Sums {
    #[serde(serialize_with = "as_base64")]
    prefix: Box<[u8]>,
    keys: u64,
    /// Size of the current keys and values.
    bytes: u64,
    /// Number of stored versions, including the current ones.
    revisions: u64,
    bytes_of_revisions: u64,
}

/// A key at one revision, in the style of etcdctl's JSON.
#[derive(Serialize)]
struct State<'a> {
    #[serde(serialize_with = "as_base64")]
    key: &'a [u8],
    mod_revision: i64,
    /// 0 for a deletion.
    version: i64,
    value_bytes: usize,
    /// In base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "is_zero")]
    lease: i64,
}

/// A key that differs between two revisions.
#[derive(Serialize)]
struct Difference<'a> {
    #[serde(serialize_with = "as_base64")]
    key: &'a [u8],
    change: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    from_mod_revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_mod_revision: Option<i64>,
}

#[derive(Serialize)]
struct Summary<'a> {
    revision: i64,
    /// -1 if nothing was ever compacted.
    compact_revision: i64,
    keys: u64,
    prefixes: &'a [Sums],
}

struct Printer<W: Write> {
    out: W,
    is_json: bool,
}

impl<W: Write> Printer<W> {
    fn summary(&mut self, source: &InspectSource, depth: usize) -> Result<(), Stopped> {
        let mut prefixes: BTreeMap<Box<[u8]>, Sums> = BTreeMap::new();
        source.visit(|found| {
            let prefix = prefix_of(found.user_key, depth).into();
            let sums = prefixes.entry(prefix).or_default();
            sums.revisions += 1;
            sums.bytes_of_revisions += (found.user_key.len() + found.value.len()) as u64;
        })?;
        for (key, found) in live(source, b"", source.revision())? {
            let sums = prefixes.get_mut(prefix_of(&key, depth));
            let sums = sums.expect("a live key has a history");
            sums.keys += 1;
            sums.bytes += (key.len() + found.value_bytes) as u64;
        }
        let named = |(prefix, sums)| Sums { prefix, ..sums };
        let mut prefixes: Vec<Sums> = prefixes.into_iter().map(named).collect();
        prefixes.sort_by_key(|sums| Reverse(sums.bytes_of_revisions));
        let (revision, compacted) = (source.revision(), source.compacted_revision());
        let keys: u64 = prefixes.iter().map(|sums| sums.keys).sum();
        if self.is_json {
            return self.json(&Summary {
                revision,
                compact_revision: compacted,
                keys,
                prefixes: &prefixes,
            });
        }
        writeln!(self.out, "revision {revision}, {keys} keys")?;
        match compacted {
            ..=0 => writeln!(self.out, "never compacted")?,
            _ => writeln!(self.out, "compacted up to revision {compacted}")?,
        }
        writeln!(
            self.out,
            "\n{:>10} {:>14} {:>10} {:>14}  PREFIX",
            "KEYS", "BYTES", "REVISIONS", "THEIR BYTES"
        )?;
        for sums in &prefixes {
            writeln!(
                self.out,
                "{:>10} {:>14} {:>10} {:>14}  {}",
                sums.keys,
                sums.bytes,
                sums.revisions,
                sums.bytes_of_revisions,
                match &*sums.prefix {
                    b"" => "(no prefix)".to_owned(),
                    prefix => printable(prefix),
                }
            )?;
        }
        Ok(())
    }

    fn list(
        &mut self,
        source: &InspectSource,
        prefix: &[u8],
        revision: i64,
    ) -> Result<(), Stopped> {
        let keys = live(source, prefix, source.or_last(revision))?;
        // Scripts read this list, so only a terminal gets the heads of the columns.
        if !self.is_json && io::stdout().is_terminal() {
            writeln!(self.out, "{:>10} {:>10}  KEY", "REVISION", "BYTES")?;
        }
        for (key, found) in keys {
            self.state(&key, &found, None)?;
        }
        Ok(())
    }

    fn get(
        &mut self,
        source: &InspectSource,
        key: &[u8],
        revision: i64,
        is_raw: bool,
    ) -> Result<(), Stopped> {
        let (revision, mut newest) = (source.or_last(revision), None);
        source.check_revision(revision)?;
        source.visit(|found| {
            if found.user_key == key && found.change.main <= revision {
                let is_live = !found.change.is_tombstone;
                newest = is_live.then(|| (Found::from(found), found.value.to_vec()));
            }
        })?;
        let Some((found, value)) = newest else {
            let text = format!("{} does not exist at revision {revision}", printable(key));
            return Err(Failure::new(EXIT_ERROR, text).into());
        };
        if is_raw {
            return Ok(self.out.write_all(&value)?);
        } else if self.is_json {
            return self.state(key, &found, Some(&value));
        }
        let text = field_tree(&value).unwrap_or_else(|| printable_value(&value) + "\n");
        Ok(self.out.write_all(text.as_bytes())?)
    }

    fn history(&mut self, source: &InspectSource, key: &[u8]) -> Result<(), Stopped> {
        let mut written = Ok(());
        source.visit(|found| {
            if found.user_key != key || written.is_err() {
                return;
            }
            written = if self.is_json {
                self.state(key, &found.into(), Some(found.value))
            } else {
                let value = match found.change.is_tombstone {
                    true => "deleted".to_owned(),
                    false => printable(found.value),
                };
                writeln!(self.out, "{:>10} {value}", found.change.main).map_err(Stopped::from)
            };
        })?;
        written
    }

    fn diff(
        &mut self,
        source: &InspectSource,
        prefix: &[u8],
        from: i64,
        to: i64,
    ) -> Result<(), Stopped> {
        let before = live(source, prefix, from)?;
        let after = live(source, prefix, source.or_last(to))?;
        let keys: BTreeSet<&Box<[u8]>> = before.keys().chain(after.keys()).collect();
        for key in keys {
            let mod_revision = |found: &Found| found.mod_revision;
            let from = before.get(key).map(mod_revision);
            let to = after.get(key).map(mod_revision);
            let what = match (from, to) {
                _ if from == to => continue,
                (None, _) => "created",
                (_, None) => "deleted",
                _ => "changed",
            };
            if self.is_json {
                self.json(&Difference {
                    key,
                    change: what,
                    from_mod_revision: from,
                    to_mod_revision: to,
                })?;
            } else {
                writeln!(self.out, "{what} {}", printable(key))?;
            }
        }
        Ok(())
    }

    fn quotas(&mut self, source: &InspectSource) -> Result<(), Stopped> {
        let live = live(source, b"", source.revision())?;
        let mut rows = QuotaRows::new();
        for quota in source.quotas()? {
            if let Some(rate) = WriteRate::from_stored(&quota) {
                let row = rows.entry(rate.prefix).or_default();
                row.write_bytes_per_second = rate.bytes_per_second;
            } else {
                let row = rows.entry(quota.prefix).or_default();
                (row.max_keys, row.max_bytes) = (quota.max_keys, quota.max_bytes);
            }
        }
        for (prefix, row) in &mut rows {
            let sizes = live
                .range(Box::<[u8]>::from(&prefix[..])..)
                .take_while(|(key, _)| key.starts_with(prefix))
                .map(|(key, found)| (key.len() + found.value_bytes) as i64);
            (row.keys, row.bytes) = (sizes.clone().count() as i64, sizes.sum());
        }
        let table = quota_table(&rows, self.is_json);
        Ok(self.out.write_all(table.as_bytes())?)
    }

    fn check(&mut self, source: &InspectSource) -> Result<(), Stopped> {
        let checked = source.check()?;
        for problem in &checked.problems {
            writeln!(self.out, "{problem}")?;
        }
        if checked.problems.is_empty() {
            writeln!(self.out, "{}", checked.read)?;
            return Ok(());
        }
        self.out.flush()?;
        let text = format!("{} problems", checked.problems.len());
        Err(Failure::new(EXIT_ERROR, text).into())
    }

    fn state(&mut self, key: &[u8], found: &Found, value: Option<&[u8]>) -> Result<(), Stopped> {
        if self.is_json {
            return self.json(&State {
                key,
                mod_revision: found.mod_revision,
                version: found.version,
                value_bytes: found.value_bytes,
                value: value.map(|value| BASE64_STANDARD.encode(value)),
                lease: found.lease,
            });
        }
        let (revision, bytes) = (found.mod_revision, found.value_bytes);
        Ok(writeln!(
            self.out,
            "{revision:>10} {bytes:>10}  {}",
            printable(key)
        )?)
    }

    fn json(&mut self, value: &impl Serialize) -> Result<(), Stopped> {
        serde_json::to_writer(&mut self.out, value).map_err(io::Error::from)?;
        Ok(self.out.write_all(b"\n")?)
    }
}

fn as_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The key's prefix up to its `depth`-th slash. A leading slash does not count.
fn prefix_of(key: &[u8], depth: usize) -> &[u8] {
    let first = usize::from(key.starts_with(b"/"));
    let slashes = key[first..]
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'/');
    let end = slashes
        .take(depth)
        .last()
        .map_or(first, |(at, _)| first + at + 1);
    &key[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_with_a_slash() {
        let prefix = |key: &'static str, depth| {
            String::from_utf8(prefix_of(key.as_bytes(), depth).to_vec()).unwrap()
        };
        assert_eq!(prefix("/registry/pods/default/x", 2), "/registry/pods/");
        assert_eq!(prefix("/registry/pods/default/x", 1), "/registry/");
        assert_eq!(prefix("a/b/c", 2), "a/b/");
        assert_eq!(prefix("a/b", 2), "a/");
        assert_eq!(prefix("/a", 2), "/");
        assert_eq!(prefix("a", 2), "");
        assert_eq!(prefix("a/b", 0), "");
    }
}
