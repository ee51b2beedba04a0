//! Reads the limits of this process's cgroups, in version 1 or 2.

use std::fs;
use std::path::Path;

/// The files that may hold a limit, each with the text before the number.
type LimitFiles = &'static [(&'static str, &'static str)];

/// `memory.high` counts, because the kernel throttles a process that exceeds it. Only version 1 shows
/// the limit of an ancestor outside the container, in `memory.stat`.
pub(crate) const MEMORY_BYTES: LimitFiles = &[
    ("memory.max", ""),
    ("memory.high", ""),
    ("memory.limit_in_bytes", ""),
    ("memory.stat", "hierarchical_memory_limit "),
];

pub(super) const THREADS: LimitFiles = &[("pids.max", "")];

/// Version 1 shows "no limit" as a number near 2^63.
const UNLIMITED: u64 = 1 << 60;

pub(crate) fn limit(files: LimitFiles) -> Option<usize> {
    // A system without this file has no cgroups.
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest(files, &groups, Path::new("/sys/fs/cgroup"))
}

/// The lowest limit among the listed cgroups and their ancestors. Missing files are skipped: in a
/// container, `root` is the container's own cgroup, so the listed paths may not exist under it.
fn lowest(files: LimitFiles, groups: &str, root: &Path) -> Option<usize> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let of_group = |group| lowest_in(files, &root.join(controllers).join(group));
        Path::new(group).ancestors().filter_map(of_group).min()
    };
    let limit = groups.lines().filter_map(of_line).min();
    limit.filter(|&limit| limit < UNLIMITED)?.try_into().ok()
}

fn lowest_in(files: LimitFiles, group: &Path) -> Option<u64> {
    let read = |(file, label): &(&str, &str)| {
        let text = fs::read_to_string(group.join(file)).ok()?;
        let number = text.lines().find_map(|line| line.strip_prefix(label))?;
        number.parse().ok()
    };
    files.iter().filter_map(read).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.max", "300\n"),
            ("pod/pids.max", "64\n"),
            ("pod/a/memory.max", "max\n"),
            ("pod/b/memory.max", "200\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/old/memory.limit_in_bytes", "100\n"),
            ("pod/c/memory.max", "200\n"),
            ("pod/c/memory.high", "150\n"),
            ("pod/b/memory.high", "max\n"),
            (
                "memory/task/memory.stat",
                "rss 1\nhierarchical_memory_limit 50\n",
            ),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let limit = |groups| lowest(MEMORY_BYTES, groups, root.path());
        assert_eq!(limit("0::/pod/a"), Some(300));
        assert_eq!(limit("0::/pod/b"), Some(200));
        assert_eq!(limit("5:cpu:/\n4:memory:/old/hidden\n0::/"), Some(100));
        assert_eq!(limit("0::/pod/c"), Some(150));
        assert_eq!(limit("4:memory:/task"), Some(50));
        assert_eq!(limit("4:memory:/\n0::/"), None);
        assert_eq!(lowest(THREADS, "0::/pod/a", root.path()), Some(64));
    }
}
