//! Lists an archive in a directory. All calls block.
//!
//! The library's listing leaves out every file that it cannot examine. A missing permission or a
//! failing network volume would then pass for an empty or a shorter archive. Here, only a file that
//! no longer exists is left out.

use std::fs;
use std::io;
use std::path::Path;
use std::time::SystemTime;

pub(super) struct ListedFile {
    /// The path below the archive's directory.
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) modified: SystemTime,
}

/// The files at any depth below `prefix`, in any order. Leaves out files and folders whose names do
/// not sort after `offset`.
pub(super) fn files_below(root: &Path, prefix: &str, offset: &str) -> io::Result<Vec<ListedFile>> {
    let mut files = Vec::new();
    let mut folders = vec![prefix.to_owned()];
    while let Some(folder) = folders.pop() {
        for name in names_in(&root.join(&folder))? {
            let name = format!("{folder}/{name}");
            // An unfinished object has a `#` in its name.
            if name.contains('#') || *name <= *offset {
                continue;
            }

            let metadata = match fs::metadata(root.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if metadata.is_dir() {
                folders.push(name);
            } else {
                files.push(ListedFile {
                    name,
                    bytes: metadata.len(),
                    modified: metadata.modified()?,
                });
            }
        }
    }
    Ok(files)
}

/// A missing folder is empty, as a prefix in a bucket is.
pub(super) fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        // A name that is not UTF-8 belongs to another program.
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}
