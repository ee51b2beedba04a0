//! The options of the continuous backup.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid, parse_duration, path};

/// Bases and listings come twice within the retention, and segments twice a second.
const MIN_RETENTION: Duration = Duration::from_secs(2);

pub(crate) const SEVERAL_FOUNDERS: &str = "--stele-archive-restore needs --initial-cluster-state \
    auto in a cluster of several members, because each founder could restore another state";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveOptions {
    pub url: String,
    pub retention: Duration,
    pub key_file: Option<PathBuf>,
}

pub(crate) fn archive(
    values: &FlagValues,
    notices: &mut Vec<String>,
) -> Result<Option<ArchiveOptions>, ConfigError> {
    let url = values.get(flags::STELE_ARCHIVE).trim().to_owned();
    let key_file = path(values, flags::STELE_ARCHIVE_KEY_FILE);
    if values.get(flags::STELE_ARCHIVE_RESTORE) {
        check_restore(values, &url)?;
    } else if !values.get(flags::STELE_ARCHIVE_ADOPT_LINE).is_empty() {
        return invalid("--stele-archive-adopt-line needs --stele-archive-restore");
    }
    if url.is_empty() {
        if key_file.is_some() || values.is_given(flags::STELE_ARCHIVE_RETENTION.flag) {
            notices
                .push("the options of the archive have no effect without --stele-archive".into());
        }
        return Ok(None);
    }
    // Refuse this before the options are logged.
    if !url.starts_with("file:") && url.contains("://") && url.contains(['@', '?']) {
        return invalid(
            "--stele-archive must not contain credentials or a query; set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or the variables of your cloud",
        );
    }
    let text = values.get(flags::STELE_ARCHIVE_RETENTION);
    match parse_duration(&text) {
        Ok(retention) if retention >= MIN_RETENTION => Ok(Some(ArchiveOptions {
            url,
            retention,
            key_file,
        })),
        _ => invalid(format!(
            "--stele-archive-retention is {text:?}, must be a duration of at least 2s, such as 12h or 30d"
        )),
    }
}

/// Refuses at every start what would otherwise fail only after a disaster.
fn check_restore(values: &FlagValues, url: &str) -> Result<(), ConfigError> {
    if url.is_empty() {
        return invalid("--stele-archive-restore needs --stele-archive");
    }
    let members = values.get(flags::INITIAL_CLUSTER);
    let pairs = members.split(',').filter_map(|it| it.split_once('='));
    let names = BTreeSet::from_iter(pairs.map(|(name, _)| name.trim()));
    if names.len() > 1 && values.get(flags::INITIAL_CLUSTER_STATE) == "new" {
        return invalid(SEVERAL_FOUNDERS);
    }
    Ok(())
}
