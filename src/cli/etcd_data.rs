//! Stops a first start on or beside etcd's data, and prints the commands that import it.
//!
//! Without this check, an operator who only replaces the binary would serve an empty
//! database from `<name>.stele` while the data is still in `<name>.etcd`.

use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::storage::NewDataDir;

/// # Errors
/// Instructions for the operator, if etcd would find data with these options and stele
/// would not.
pub(super) fn check(config: &Config) -> Result<(), String> {
    let data_dir = &config.data_dir;
    if NewDataDir::is_finished(data_dir) {
        return Ok(());
    }
    if data_dir.join("member").exists() {
        // Inside, because the directory is often the root of a volume.
        let new_dir = data_dir.join("stele");
        let last_step = format!(
            "set the data directory to {} where it is set today \
             (--data-dir, ETCD_DATA_DIR or the configuration file)",
            new_dir.display()
        );
        if NewDataDir::is_finished(&new_dir) {
            return Err(format!("{} It was imported: {last_step}.", found(data_dir)));
        }
        let steps = import_steps(config, data_dir, &new_dir);
        return Err(format!("{steps}\nThen {last_step}."));
    }
    let etcd_dir = PathBuf::from(format!("{}.etcd", config.name));
    if config.has_default_data_dir && may_have_data(&etcd_dir) {
        return Err(format!(
            "{}\nTo start with an empty database instead, set the data directory to {}.",
            import_steps(config, &etcd_dir, data_dir),
            data_dir.display()
        ));
    }
    Ok(())
}

/// etcd's directory has mode 0700, so another user cannot look into it.
fn may_have_data(etcd_dir: &Path) -> bool {
    etcd_dir.is_dir() && etcd_dir.join("member").try_exists().unwrap_or(true)
}

fn found(etcd_dir: &Path) -> String {
    let dir = etcd_dir.display();
    format!("{dir} is the data directory of an etcd member, which stele cannot open.")
}

fn import_steps(config: &Config, etcd_dir: &Path, new_dir: &Path) -> String {
    let mut options = format!("--data-dir {}", quote(&new_dir.to_string_lossy()));
    for (flag, value) in config.initial.restore_options(&config.name) {
        options += &format!(" --{flag} {}", quote(&value));
    }
    let database = quote(&etcd_dir.join("member/snap/db").to_string_lossy());
    format!(
        "{}\n\
         To import the data, stop all writers, start etcd once more and run:\n  \
         etcdctl snapshot save move.db\n  \
         stele snapshot restore move.db {options}\n\
         Restore all members of a cluster from the same file. \
         If a single etcd was stopped cleanly, this is enough:\n  \
         stele snapshot restore {database} --skip-hash-check {options}\n\
         After a crash or kill -9, member/snap/db lacks the last acknowledged writes.",
        found(etcd_dir)
    )
}

/// Quotes a word for a shell, if it needs that.
fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
