//! Which directory holds the state.
//!
//! RocksDB finds its files by path, and readers keep a replaced state open for a while. So an
//! open state is never moved: each installed snapshot gets its own directory.
//!
//! ```text
//! member/snap/state/          the first state
//!             state-<n>/      the n-th state
//!             state.current   the marker: names the current directory, unless it is the first
//! ```
//!
//! The marker is replaced by a rename once the new state is durable. After a crash, the member uses
//! the old state if the rename had not happened, and the new state otherwise. Startup removes all
//! other state directories.

use std::path::{Path, PathBuf};
use std::{fs, io};

use fail::fail_point;

use super::files::{
    at, create_dir_durably, parent_of, refused, remove_dir, sync_dir, write_synced,
};
use crate::state::storage::{OpenError, StorageError};

/// The number of the first directory, the one without a number in its name.
const FIRST: u64 = 1;

pub(crate) struct StateDirs {
    /// The first directory; the others are named after it.
    first: PathBuf,
    current: u64,
}

impl StateDirs {
    /// Finds the current directory, or creates the first one, and removes the others.
    pub(crate) fn open(first: &Path) -> Result<StateDirs, OpenError> {
        let dirs = StateDirs::find(first)?;
        if dirs.current == FIRST {
            create_dir_durably(first).map_err(at(first))?;
        }
        dirs.remove_others().map_err(at(first))?;
        Ok(dirs)
    }

    /// Finds the current directory without changing anything on disk. If that is the first
    /// directory, it need not exist yet.
    pub(crate) fn find(first: &Path) -> Result<StateDirs, OpenError> {
        let mut dirs = StateDirs {
            first: first.to_path_buf(),
            current: FIRST,
        };
        let marker = dirs.marker();
        let name = match fs::read(&marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return match dirs.numbers().unwrap_or_default()[..] {
                    [] | [FIRST, ..] => Ok(dirs),
                    [number, ..] => Err(refused(
                        &marker,
                        format!("is missing; write the line state-{number} into it"),
                    )),
                };
            }
            text => String::from_utf8_lossy(&text.map_err(at(&marker))?)
                .trim_end()
                .to_owned(),
        };
        let problem = match dirs.number_of(&name) {
            Some(number) if dirs.path(number).is_dir() => {
                dirs.current = number;
                return Ok(dirs);
            }
            Some(_) => format!("names the directory {name}, which is missing"),
            None => "is not one that stele writes".to_owned(),
        };
        Err(refused(&marker, problem))
    }

    pub(crate) fn current(&self) -> PathBuf {
        self.path(self.current)
    }

    /// The directory that must hold the next state before [`StateDirs::switch`] is called.
    pub(crate) fn next(&self) -> PathBuf {
        self.path(self.current + 1)
    }

    /// Moves `dir`, which must be durable, to [`StateDirs::next`]. Replaces any leftovers there.
    pub(crate) fn move_to_next(&self, dir: &Path) -> io::Result<PathBuf> {
        let next = self.next();
        remove_dir(&next)?;
        fs::rename(dir, &next)?;
        sync_dir(parent_of(&next))?;
        sync_dir(parent_of(dir))?;
        Ok(next)
    }

    /// Makes the next directory the current one. Its files must be durable.
    pub(crate) fn switch(&mut self) -> io::Result<()> {
        let next = self.next();
        let name = next.file_name().expect("a directory of ours has a name");
        let marker = self.marker();
        let new = self.sibling(".current.new");
        write_synced(&new, &format!("{}\n", name.display()))?;
        fail_point!("install_before_switch", |_| std::process::abort());
        fs::rename(&new, &marker)?;
        sync_dir(parent_of(&marker))?;
        fail_point!("install_after_switch", |_| std::process::abort());
        self.current += 1;
        Ok(())
    }

    /// Removes every state directory except the current one. A removal can fail while a reader in
    /// this process is closing that state. The directory is then removed at the next startup.
    fn remove_others(&self) -> io::Result<()> {
        for number in self
            .numbers()?
            .into_iter()
            .filter(|number| *number != self.current)
        {
            let _ = remove_dir(&self.path(number));
        }
        Ok(())
    }

    /// The numbers of the directories that exist, in ascending order.
    fn numbers(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(parent_of(&self.first))? {
            numbers.extend(self.number_of(&entry?.file_name().to_string_lossy()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Fails if the next start would not find the current directory.
    pub(crate) fn verify(&self) -> Result<(), StorageError> {
        match StateDirs::find(&self.first) {
            Ok(found) if found.current == self.current => Ok(()),
            Err(OpenError::Io { path, source }) => Err(StorageError::files(&path, &source)),
            _ => Err(StorageError::damaged(
                &self.marker(),
                "does not name the current state",
            )),
        }
    }

    fn marker(&self) -> PathBuf {
        self.sibling(".current")
    }

    fn path(&self, number: u64) -> PathBuf {
        match number {
            FIRST => self.first.clone(),
            _ => self.sibling(&format!("-{number}")),
        }
    }

    fn number_of(&self, name: &str) -> Option<u64> {
        let first = self.first.file_name()?.to_str()?;
        match name.strip_prefix(first)? {
            "" => Some(FIRST),
            rest => {
                let number = rest.strip_prefix('-')?.parse().ok()?;
                // Refuse other spellings of the number, such as `state-02`.
                (number > FIRST && rest == format!("-{number}")).then_some(number)
            }
        }
    }

    /// The path of the first directory with something appended to its name.
    fn sibling(&self, suffix: &str) -> PathBuf {
        let mut path = self.first.clone().into_os_string();
        path.push(suffix);
        path.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::tests::names;

    fn fill(dir: &Path, text: &str) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("file"), text).unwrap();
    }

    #[test]
    fn only_the_directory_that_the_marker_names_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let first = root.path().join("state");
        let mut dirs = StateDirs::open(&first).unwrap();
        assert_eq!(dirs.current(), first);
        for round in 2..5_u64 {
            let incoming = root.path().join("incoming").join("it");
            fill(&incoming, &round.to_string());
            fill(&dirs.next(), "left over");
            let next = dirs.move_to_next(&incoming).unwrap();
            assert_eq!(StateDirs::open(&first).unwrap().current(), dirs.current());
            assert!(!next.exists(), "not switched to, so removed");
            fill(&next, &round.to_string());
            dirs.switch().unwrap();
            let name = format!("state-{round}");
            let current = StateDirs::open(&first).unwrap().current();
            assert_eq!(current, root.path().join(&name));
            let text = fs::read_to_string(current.join("file")).unwrap();
            assert_eq!(text, round.to_string());
            assert_eq!(names(root.path()), ["incoming", &name, "state.current"]);
        }
    }

    #[test]
    fn a_marker_that_names_nothing_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let first = root.path().join("state");
        for (text, problem) in [
            ("state-2\n", "which is missing"),
            ("state-02\n", "not one that stele writes"),
            ("../state\n", "not one that stele writes"),
            ("", "not one that stele writes"),
        ] {
            fs::write(root.path().join("state.current"), text).unwrap();
            let error = StateDirs::open(&first).err().expect("must be refused");
            assert!(error.to_string().contains(problem), "{error}");
        }
        assert!(!first.exists(), "an empty state was created");
    }

    #[test]
    fn names_that_only_look_alike_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let similar = ["mystate-2", "state-", "state-01", "state-x", "statement"];
        for name in similar {
            fill(&root.path().join(name), "");
        }
        fill(&root.path().join("state-3"), "");
        // Without the first state, this may be the current one, whose marker was lost.
        assert!(StateDirs::open(&root.path().join("state")).is_err());
        assert!(root.path().join("state-3").exists());
        fs::create_dir(root.path().join("state")).unwrap();
        StateDirs::open(&root.path().join("state")).unwrap();
        fs::remove_dir(root.path().join("state")).unwrap();
        assert_eq!(names(root.path()), similar);
    }

    #[test]
    fn a_lost_or_wrong_marker_of_an_open_state_is_damage() {
        let root = tempfile::tempdir().unwrap();
        let mut dirs = StateDirs::open(&root.path().join("state")).unwrap();
        fill(&dirs.next(), "");
        dirs.switch().unwrap();
        assert_eq!(dirs.verify(), Ok(()));

        fs::write(dirs.marker(), "state-3\n").unwrap();
        assert!(dirs.verify().unwrap_err().is_damage());

        // The next start would take the first state, which still exists.
        fs::remove_file(dirs.marker()).unwrap();
        assert!(dirs.verify().unwrap_err().is_damage());
    }
}
