//! `convert --to-etcd`: turns the data directory of a stopped member into etcd's.

use std::path::PathBuf;

use bytesize::ByteSize;
use clap::Args;

use super::failure::{Failure, check_exists};
use super::progress::ProgressBar;
use super::scratch::{Cleaner, Leftover};
use crate::formats::export::{self, ExportSummary, Exported};
use crate::state::machine::release::{Compatibility, Release};
use crate::state::machine::version::Version;

/// etcd's default for `--quota-backend-bytes`.
const ETCD_QUOTA_BYTES: u64 = 2 << 30;

#[derive(Debug, Args)]
pub(super) struct ConvertOptions {
    /// The data directory of a stopped member. It is converted in place
    #[arg(long, value_name = "DIR")]
    to_etcd: PathBuf,
    /// The release of etcd that you will start, such as 3.6. Nothing is converted if it cannot
    /// run on the directory
    #[arg(long, value_name = "VERSION", value_parser = parse_release)]
    etcd_version: Option<Release>,
    /// The member's --wal-dir, if it has one
    #[arg(long, value_name = "DIR", env = "ETCD_WAL_DIR")]
    wal_dir: Option<std::ffi::OsString>,
}

impl ConvertOptions {
    pub(super) fn run(&self) -> Result<String, Failure> {
        check_exists(&self.to_etcd)?;
        // As for the server, an empty value means the default.
        let wal_dir = self.wal_dir.as_ref().filter(|dir| !dir.is_empty());
        let wal_dir = wal_dir.map(std::path::Path::new);
        let mut bar = ProgressBar::new();
        let progress = |part| bar.show(part, || "of etcd's database".to_owned());
        let dir = self.to_etcd.display();
        let line = self.etcd_version.map(Release::line);
        let _cleaner = Cleaner::start(Leftover::Conversion, &self.to_etcd);
        let text = match export::run(&self.to_etcd, wal_dir, line, progress)? {
            Exported::Now(summary) => {
                let description = describe(&summary, self.etcd_version);
                return Ok(format!("converted {dir}: {description}"));
            }
            Exported::Resumed => format!("completed the interrupted conversion of {dir}\n"),
            Exported::Before => format!("{dir} is already an etcd data directory\n"),
        };
        Ok(match self.etcd_version {
            Some(_) => text + "--etcd-version was not checked this time\n",
            None => text,
        })
    }
}

fn describe(summary: &ExportSummary, chosen: Option<Release>) -> String {
    let size = ByteSize(summary.database_bytes);
    let (id, revision) = (summary.member_id, summary.revision);
    let mut text = format!("member {id:x}, revision {revision}, a database of {size}\n");
    let (major, minor) = summary.version.unwrap_or(Version::OWN).release();
    text += &format!("start etcd {major}.{minor} on it, without stele's own options\n");

    let release = chosen.unwrap_or(Release::new(major, minor, 0));
    if let Compatibility::AppliesDifferently { lowest_safe } = release.compatibility(false) {
        text += &format!(
            "etcd before {lowest_safe} can apply these requests differently, so avoid them while \
             other members run stele: {}\n",
            release.differing_requests()
        );
    }
    if summary.database_bytes > ETCD_QUOTA_BYTES / 2 {
        text += "etcd refuses writes once its database exceeds --quota-backend-bytes (default: \
                 2 GiB), so check that option\n";
    }
    if !summary.alarms.is_empty() {
        text += "an alarm is active, and etcd clears it only on `etcdctl alarm disarm`\n";
    }
    text
}

/// Parses `3.6`, `v3.6` or `3.6.14`. Without a patch, the earliest one is assumed.
fn parse_release(text: &str) -> Result<Release, String> {
    let number = text.trim().trim_start_matches(['v', 'V']);
    let release = Release::parse(number).or_else(|| Release::parse(&format!("{number}.0")));
    let known = (3, 4)..=Version::OWN.release();
    release
        .filter(|release| known.contains(&release.line()))
        .ok_or_else(|| "name a release from 3.4 to 3.7, such as 3.6".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_read_as_people_write_it() {
        for (text, patch) in [("3.6", 0), ("v3.6", 0), ("3.6.14", 14), (" v3.6.4-0", 4)] {
            assert_eq!(parse_release(text), Ok(Release::new(3, 6, patch)), "{text}");
        }
        for text in ["", "3", "3.3", "3.8", "4.6", "latest"] {
            assert!(parse_release(text).unwrap_err().contains("from 3.4 to 3.7"));
        }
    }
}
