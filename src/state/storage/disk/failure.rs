//! Classifies a failed operation on a file. Other code branches on the kind, and never on a text.

use std::io;
use std::path::Path;

use rustix::io::Errno;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// A file has wrong content, or is missing.
    Corrupt,
    /// The device or the file system cannot read a file. That may pass.
    Unreadable,
    /// The volume or a quota has no more space or inodes.
    Full,
    /// The failure says nothing about the file, so no repair would help.
    Other,
}

/// Any other cause, such as a lack of descriptors, memory or permission, is [`FailureKind::Other`].
const KINDS: [(Errno, FailureKind); 6] = [
    (Errno::NOSPC, FailureKind::Full),
    (Errno::DQUOT, FailureKind::Full),
    (Errno::IO, FailureKind::Unreadable),
    // ext4 and XFS report corrupt metadata, and its wrong checksums, with these two.
    (Errno::UCLEAN, FailureKind::Unreadable),
    (Errno::BADMSG, FailureKind::Unreadable),
    (Errno::NOENT, FailureKind::Corrupt),
];

/// RocksDB's words for wrong content. A manifest that was cut near its beginning lacks whole columns.
const CORRUPTION_TEXTS: [&str; 2] = ["Corruption: ", "Column family not found"];

/// RocksDB's words for a failure of a file that it has read, and not written.
pub(in crate::state::storage) const READING_TEXTS: [&str; 3] =
    ["Corruption: ", "random read", "While pread"];

impl FailureKind {
    pub(crate) fn of(error: &io::Error) -> FailureKind {
        let errno = Errno::from_io_error(error);
        if let Some((_, kind)) = KINDS.iter().find(|(known, _)| errno == Some(*known)) {
            return *kind;
        }
        // An error that a library has made or wrapped has no number.
        match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound => FailureKind::Corrupt,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FailureKind::Full,
            _ => FailureKind::Other,
        }
    }

    pub(crate) fn is_damage(self) -> bool {
        matches!(self, FailureKind::Corrupt | FailureKind::Unreadable)
    }

    fn of_text(text: &str) -> FailureKind {
        let is_named = |errno: Errno| {
            let description = errno.to_string();
            let words = description.split(" (os error").next().unwrap_or_default();
            text.contains(&format!(": {words}"))
        };
        match KINDS.iter().find(|(errno, _)| is_named(*errno)) {
            Some((_, kind)) => *kind,
            // RocksDB calls some failures "Corruption" whatever their cause.
            None if text.contains("IO error: ") => FailureKind::Other,
            None if CORRUPTION_TEXTS.iter().any(|words| text.contains(words)) => {
                FailureKind::Corrupt
            }
            None => FailureKind::Other,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskFailure {
    pub(crate) kind: FailureKind,
    /// The name of the store's table or blob file that has failed, if it is known.
    pub(crate) file: Option<String>,
    /// For the operator.
    pub(crate) text: String,
}

impl DiskFailure {
    /// RocksDB's C API gives an error only as text, and so does the file `DAMAGED`.
    pub(in crate::state::storage) fn parse(text: &str) -> DiskFailure {
        let mut names =
            text.rsplit(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
        DiskFailure {
            kind: FailureKind::of_text(text),
            file: names.find_map(|name| data_file_name(Path::new(name))),
            text: text.to_owned(),
        }
    }
}

/// The last part of `path`, if that is a table or a blob file.
pub(in crate::state::storage) fn data_file_name(path: &Path) -> Option<String> {
    let extension = path.extension()?;
    if extension != "sst" && extension != "blob" {
        return None;
    }
    Some(path.file_name()?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::FailureKind::{Corrupt, Full, Other, Unreadable};
    use super::*;
    use crate::state::storage::{Column, StorageError};

    #[test]
    fn an_error_has_the_same_kind_as_a_number_and_in_rocksdbs_words() {
        let cases = [
            (Errno::IO, "Input/output error", Unreadable),
            (Errno::UCLEAN, "Structure needs cleaning", Unreadable),
            (Errno::BADMSG, "Bad message", Unreadable),
            (Errno::NOENT, "No such file or directory", Corrupt),
            (Errno::NOSPC, "No space left on device", Full),
            (Errno::DQUOT, "Disk quota exceeded", Full),
            (Errno::MFILE, "Too many open files", Other),
            (Errno::NFILE, "Too many open files in system", Other),
            (Errno::NOMEM, "Cannot allocate memory", Other),
            (Errno::ACCESS, "Permission denied", Other),
            (Errno::STALE, "Stale file handle", Other),
            (Errno::PERM, "Operation not permitted", Other),
        ];
        for (errno, words, kind) in cases {
            assert_eq!(FailureKind::of(&errno.into()), kind);
            let read =
                format!("IO error: While pread offset 0 len 9: /Bad message/000012.sst: {words}");
            let wrapped = format!("Corruption: {read}  The file MANIFEST-000005 may be corrupted.");
            for error in [
                StorageError::files(Path::new("/data/000012.sst"), &errno.into()),
                StorageError::Engine(read),
                StorageError::Engine(wrapped),
            ] {
                let failure = error.failure();
                assert_eq!(failure.kind, kind, "{error}");
                assert_eq!(failure.file.as_deref(), Some("000012.sst"));
            }
        }
    }

    /// For example, `tempfile` adds the path to an error, and thereby hides its number.
    #[test]
    fn an_error_without_a_number_is_classified_by_its_kind() {
        for (kind, expected) in [
            (io::ErrorKind::StorageFull, Full),
            (io::ErrorKind::QuotaExceeded, Full),
            (io::ErrorKind::UnexpectedEof, Corrupt),
            (io::ErrorKind::NotFound, Corrupt),
            (io::ErrorKind::PermissionDenied, Other),
        ] {
            let error = io::Error::new(kind, "at some path");
            assert_eq!(FailureKind::of(&error), expected, "{kind}");
        }
    }

    /// A temporary file that ends early must start no repair of the store.
    #[test]
    fn an_error_of_the_stores_files_is_no_damage_without_a_number() {
        for (kind, expected) in [
            (io::ErrorKind::StorageFull, Full),
            (io::ErrorKind::QuotaExceeded, Full),
            (io::ErrorKind::UnexpectedEof, Other),
            (io::ErrorKind::NotFound, Other),
        ] {
            let error = StorageError::files(Path::new("/data"), &kind.into());
            assert_eq!(error.failure().kind, expected, "{kind}");
        }
    }

    #[test]
    fn the_words_in_a_path_decide_nothing() {
        for words in [
            "No space left on device",
            "Input/output error",
            "No such file or directory",
            "Corruption: ",
        ] {
            let path = format!("/old.sst/after: {words}/CURRENT");
            let path = Path::new(&path);
            for (error, kind) in [
                (StorageError::files(path, &Errno::ACCESS.into()), Other),
                (StorageError::files(path, &Errno::IO.into()), Unreadable),
                (StorageError::files(path, &Errno::NOSPC.into()), Full),
                (StorageError::damaged(path, "names no MANIFEST"), Corrupt),
            ] {
                let failure = error.failure();
                assert_eq!((failure.kind, failure.file), (kind, None), "{error}");
                assert!(!error.is_of_a_read(), "{error}");
            }
        }
    }

    #[test]
    fn a_clients_key_decides_nothing() {
        let error = StorageError::corrupt(Column::Current, b": No space left on device", "short");
        assert_eq!(error.failure().kind, Other);
    }
}
