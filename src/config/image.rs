//! Chooses the data directory inside stele's image, so that a mounted volume is not overlooked.
//!
//! The image replaces three images, each with its own default directory: etcd's, etcd's up to 3.5.6,
//! and Bitnami's. The options do not tell which one ran before, so the data and the mounts decide.
//! Outside the image none of this applies, because those paths may belong to another server.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use super::sources::bitnami;
use super::sources::precedence::FlagValues;
use super::{ConfigError, default_data_dirs, flags, invalid, may_have_data, path};

/// The Dockerfile sets this variable to `yes`.
pub(super) const SWITCH: &str = "STELE_IN_IMAGE";

/// The Dockerfile's `VOLUME`. The engine mounts an anonymous volume here unless the user mounts one.
const VOLUME: &str = "/var/lib/etcd";

/// Sets `--data-dir` if it has a default value and another default suits the container better.
/// Returns the defaults that have data, or nothing if the user has chosen the directory.
///
/// # Errors
/// If a new store would be created while data may be hidden.
pub(super) fn place_data(
    values: &mut FlagValues,
    has_bitnami_default: bool,
    notices: &mut Vec<String>,
) -> Result<Vec<PathBuf>, ConfigError> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_else(|error| {
        notices.push(format!("cannot look for volumes in /proc: {error}"));
        Vec::new()
    });
    let mounts = Mounts::parse(&String::from_utf8_lossy(&table));
    place_data_in(&mounts, ".".as_ref(), values, has_bitnami_default, notices)
}

fn place_data_in(
    mounts: &Mounts,
    working_dir: &Path,
    values: &mut FlagValues,
    has_bitnami_default: bool,
    notices: &mut Vec<String>,
) -> Result<Vec<PathBuf>, ConfigError> {
    // Without a working directory, opening the store reports the error.
    let absolute = |dir: PathBuf| std::path::absolute(working_dir.join(&dir)).unwrap_or(dir);
    let name = values.get(flags::NAME);
    let [of_etcd, earlier] = default_data_dirs(&name).map(absolute);
    let given = path(values, flags::DATA_DIR);
    let default = match given.clone().map(absolute) {
        None => of_etcd.clone(),
        Some(dir) if has_bitnami_default && !values.is_from_file => dir,
        Some(dir) if dir.starts_with(VOLUME) && !has_data(&dir) => {
            given.map_or(Ok(()), |given| check_none_below_root(&given, &dir))?;
            mounts.check_none_hidden(&dir)?;
            return Ok(Vec::new());
        }
        Some(_) => return Ok(Vec::new()),
    };
    let of_old_etcd = format!("/{name}.etcd").into();
    let mut others = vec![of_etcd.clone(), of_old_etcd, bitnami::DATA_DIR.into()];
    // No new store is created there.
    if has_data(&earlier) {
        others.push(earlier);
    }
    others.retain(|dir| *dir != default);
    let chosen = choose(&default, &others, mounts, notices);
    if !has_data(chosen) && !mounts.is_in_volume(chosen) {
        mounts.check_none_hidden(&of_etcd)?;
    }
    if chosen != default {
        values.set(flags::DATA_DIR, &chosen.to_string_lossy());
    }

    others.insert(0, default);
    others.retain(|dir| has_data(dir));
    Ok(others)
}

/// etcd's image ran in `/` up to 3.5.6, so a relative `--data-dir` led elsewhere than to `empty`.
/// The option is the user's choice, so it is refused and not replaced.
fn check_none_below_root(given: &Path, empty: &Path) -> Result<(), ConfigError> {
    let former = Path::new("/").join(given);
    if !has_data(&former) {
        return Ok(());
    }
    invalid(format!(
        "--data-dir {} means {} in this image, which has no data, but {} has a member's data; set \
         --data-dir to one of these two paths",
        given.display(),
        empty.display(),
        former.display()
    ))
}

/// Prefers a directory with data, then one in a volume, then one that can be written.
fn choose<'a>(
    default: &'a Path,
    others: &'a [PathBuf],
    mounts: &Mounts,
    notices: &mut Vec<String>,
) -> &'a Path {
    if has_data(default) {
        return default;
    }
    let mut writable = others.iter().filter(|dir| is_writable(dir));
    let in_volume = writable.clone().find(|dir| mounts.is_in_volume(dir));
    let (other, reason) = match others.iter().find(|dir| has_data(dir)) {
        Some(dir) => (Some(dir), "has no data"),
        None if mounts.is_in_volume(default) => return default,
        None if in_volume.is_some() || is_writable(default) => (in_volume, "is outside the volume"),
        None => (writable.next(), "cannot be written"),
    };
    let Some(other) = other else {
        return default;
    };
    notices.push(format!(
        "using the data directory {}, because the default {} {reason}; set --data-dir to choose",
        other.display(),
        default.display()
    ));
    other
}

/// An interrupted import may leave only folders such as `member.before-stele`.
fn has_data(dir: &Path) -> bool {
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    may_have_data(dir) || entries.any(|it| it.file_name().to_string_lossy().starts_with("member."))
}

fn is_writable(dir: &Path) -> bool {
    let existing = dir.ancestors().find(|path| path.exists());
    existing.is_some_and(|path| access(path, Access::WRITE_OK | Access::EXEC_OK).is_ok())
}

#[derive(Default)]
struct Mounts {
    /// Where the user mounted something that outlives the container.
    volumes: Vec<PathBuf>,
    /// Whether the engine made the mount at [`VOLUME`].
    has_anonymous_volume: bool,
}

impl Mounts {
    /// Reads the format of `/proc/self/mountinfo`.
    fn parse(table: &str) -> Mounts {
        let mut mounts = Mounts::default();
        for line in table.lines().filter(|line| !line.contains(" - tmpfs ")) {
            let mut fields = line.split(' ').skip(3);
            match (fields.next(), fields.next()) {
                (Some(source), Some(VOLUME)) if is_anonymous(source) => {
                    mounts.has_anonymous_volume = true;
                }
                (_, None | Some("/")) => {}
                (_, Some(point)) => mounts.volumes.push(point.replace("\\040", " ").into()),
            }
        }
        mounts
    }

    fn volume_of(&self, dir: &Path) -> Option<&PathBuf> {
        let around = self.volumes.iter().filter(|point| dir.starts_with(point));
        around.max_by_key(|point| point.as_os_str().len())
    }

    /// The volume that would contain `dir` if the anonymous volume did not cover it.
    fn hidden_volume_of(&self, dir: &Path) -> Option<&PathBuf> {
        let is_covered = self.has_anonymous_volume && dir.starts_with(VOLUME);
        self.volume_of(dir)
            .filter(|point| is_covered && !point.starts_with(VOLUME))
    }

    fn is_in_volume(&self, dir: &Path) -> bool {
        self.volume_of(dir).is_some() && self.hidden_volume_of(dir).is_none()
    }

    fn check_none_hidden(&self, dir: &Path) -> Result<(), ConfigError> {
        let Some(point) = self.hidden_volume_of(dir) else {
            return Ok(());
        };
        let inside = dir.strip_prefix(point).expect("the volume contains it");
        invalid(format!(
            "the image's own volume at {VOLUME} hides that folder of the volume at {}, so the \
             store would be empty and outside your volume; mount your volume at /data instead, \
             and set --data-dir /data/{}",
            point.display(),
            inside.display()
        ))
    }
}

/// Engines name an anonymous volume with 64 hexadecimal digits.
fn is_anonymous(source: &str) -> bool {
    let name = source.trim_end_matches("/_data").rsplit('/').next();
    name.is_some_and(|name| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The image runs in its volume.
    fn place_with(flag: &str, mounts: &Mounts) -> Result<Vec<PathBuf>, ConfigError> {
        let mut values = FlagValues::from_args([flag.to_owned()]).unwrap();
        place_data_in(mounts, VOLUME.as_ref(), &mut values, false, &mut Vec::new())
    }

    #[test]
    fn data_counts_more_than_a_volume() {
        for (with_data, volumes, expected) in [
            ("", "", "a"),
            ("", "c", "c"),
            ("", "a c", "a"),
            ("a/member", "b", "a"),
            ("b/member", "a c", "b"),
            ("b/member.before-stele", "", "b"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let at = |name: &str| root.path().join(name);
            for dir in with_data.split_whitespace() {
                fs::create_dir_all(at(dir)).unwrap();
            }
            let mounts = Mounts {
                volumes: volumes.split_whitespace().map(at).collect(),
                has_anonymous_volume: false,
            };
            let [default, others @ ..] = ["a", "b", "c"].map(at);
            let chosen = choose(&default, &others, &mounts, &mut Vec::new());
            assert_eq!(chosen, at(expected), "{with_data}; {volumes}");
        }
    }

    #[test]
    fn a_relative_directory_is_refused_if_its_data_is_below_the_root() {
        let former = tempfile::tempdir().unwrap();
        let given = former.path().strip_prefix("/").unwrap();
        let flag = format!("--data-dir={}", given.display());
        let check = || place_with(&flag, &Mounts::default());
        check().unwrap();
        fs::create_dir(former.path().join("member")).unwrap();
        let refusal = check().unwrap_err().to_string();
        assert!(refusal.contains(&format!("but /{} has", given.display())));
    }

    #[test]
    fn only_the_anonymous_volume_hides_another() {
        let anonymous = "5f".repeat(32);
        for (name, other, is_hidden) in [
            (&*anonymous, "/var/lib rw - ext4", true),
            (&*anonymous, "/var rw - ext4", true),
            (&*anonymous, "/var rw - tmpfs", false),
            (&*anonymous, "/var/lib/etcd/data rw - ext4", false),
            (&*anonymous, "/ rw - overlay", false),
            ("named", "/var/lib rw - ext4", false),
        ] {
            let mounts = Mounts::parse(&format!(
                "2 1 8:1 /volumes/data/_data {other} /dev/sda rw\n\
                 3 2 8:1 /volumes/{name}/_data {VOLUME} rw - ext4 /dev/sda rw\n"
            ));
            for flag in ["--data-dir=/var/lib/etcd/data/unused", "--name=unused"] {
                let outcome = place_with(flag, &mounts);
                assert_eq!(outcome.is_err(), is_hidden, "{flag} {name} {other}");
            }
        }
    }
}
