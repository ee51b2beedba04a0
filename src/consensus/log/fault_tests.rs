//! The log with damaged files, leftovers of a crash, and threads that meet in it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

use super::tail::{Tail, classify};
use super::tests::{OWNER, begun, entries, entry, open, write};
use super::*;

fn file(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.raftlog"))
}

/// A closed log whose entries 1 to 3 are a batch each. Returns the content of its
/// file and the offsets of those batches.
fn three_batches() -> (TempDir, Vec<u8>, [usize; 3]) {
    let (dir, log) = begun();
    drop(log);
    let path = file(dir.path(), 1);
    let offsets = [1, 2, 3].map(|index| {
        let offset = fs::metadata(&path).unwrap().len() as usize;
        write(&open(&dir), &[entry(index, 2)]);
        offset
    });
    (dir, fs::read(path).unwrap(), offsets)
}

/// Writes an entry that fills a file.
fn write_large(log: &Log, index: u64) {
    let mut entry = entry(index, 2);
    entry.data = vec![7; FILE_BYTES as usize].into();
    write(log, &[entry]);
}

fn assert_refused(dir: &Path, content: &[u8], offset: usize) {
    let path = file(dir, 1);
    fs::write(&path, content).unwrap();
    let error = Log::open(dir)
        .err()
        .expect("the log is refused")
        .to_string();
    let expected = format!("{} is damaged at byte {offset},", path.display());
    assert!(error.contains(&expected), "{error}");
    assert!(fs::read(path).unwrap() == content, "the file was changed");
}

#[test]
fn damage_before_a_good_batch_is_refused() {
    let (dir, mut content, [_, second, third]) = three_batches();
    // The header and the end of the index of a batch, then the header of the file.
    let in_batch = (second..second + 16).chain(third - 8..third);
    for (byte, offset) in in_batch.map(|byte| (byte, second)).chain([(0, 0)]) {
        content[byte] ^= 0x10;
        assert_refused(dir.path(), &content, offset);
        content[byte] ^= 0x10;
    }
    content[second..third].fill(0);
    assert_refused(dir.path(), &content, second);
}

#[test]
fn damage_at_the_end_of_an_older_file_is_refused() {
    let (dir, small, _) = three_batches();
    let log = open(&dir);
    write_large(&log, 4);
    write(&log, &[entry(5, 2)]);
    drop(log);
    let mut content = fs::read(file(dir.path(), 1)).unwrap();
    content[small.len() + 100] ^= 1;
    assert_refused(dir.path(), &content, small.len());
}

#[test]
fn a_torn_last_write_is_cut_off() {
    let (dir, content, [.., third]) = three_batches();
    let path = file(dir.path(), 1);
    let without = |lost: std::ops::Range<usize>| {
        let mut torn = content.clone();
        torn[lost].fill(0);
        torn
    };
    for torn in [
        content[..content.len() - 1].to_vec(),
        without(third..third + 16),
        without(third + 16..third + 24),
        without(third + 24..content.len()),
    ] {
        fs::write(&path, torn).unwrap();
        assert_eq!(classify(&path, third).unwrap(), Tail::Torn);
        assert_eq!(open(&dir).recover().unwrap().last_index, 2);
    }
}

#[test]
fn unused_space_is_not_taken_for_a_write() {
    let (dir, small, [first, ..]) = three_batches();
    let path = file(dir.path(), 1);
    fs::write(&path, [&small[..], &[0; 4096]].concat()).unwrap();
    assert_eq!(classify(&path, small.len()).unwrap(), Tail::Unused);

    write_large(&open(&dir), 4);
    let recycled = file(dir.path(), 9);
    fs::rename(path, &recycled).unwrap();
    // New batches may end at the start of an old one, or inside it.
    for offset in [first, first + 20] {
        assert_eq!(classify(&recycled, offset).unwrap(), Tail::Unused);
    }
}

#[test]
fn only_the_owner_can_read_the_log() {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("missing/wal");
    let path = file(&dir, 1);
    drop(Log::open(&dir).unwrap());
    assert_eq!((mode(&dir), mode(&path)), (0o700, 0o600));

    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    drop(Log::open(&dir).unwrap());
    assert_eq!(mode(&path), 0o600, "a file of an earlier release");
}

#[test]
fn a_note_empties_the_log_only_if_its_state_was_installed() {
    // The log has entry 5 of term 2; the other two can only come from an install.
    for (state, last_index) in [((5, 2), 10), ((5, 3), 5), ((20, 3), 20)] {
        let (_dir, log) = begun();
        let mut append = Append::default();
        append.set_installing(state).unwrap();
        log.write(append, true).unwrap();
        write(&log, &entries(1..11, 2));
        let recovered = recovery::recover(&log, OWNER, state).unwrap();
        assert_eq!(recovered.last_index, last_index, "{state:?}");
    }
}

/// Runs `action` the next time that this thread passes a failpoint of raft-engine.
#[cfg(feature = "failpoints")]
fn once_at(point: &str, action: impl FnOnce() + Send + 'static) {
    let thread = std::thread::current().id();
    let action = Mutex::new(Some(action));
    let callback = move || {
        let action = action
            .lock()
            .take_if(|_| std::thread::current().id() == thread);
        if let Some(action) = action {
            action();
        }
    };
    fail::cfg_callback(point, callback).unwrap();
}

#[cfg(feature = "failpoints")]
#[test]
fn a_write_that_waited_for_a_failing_sync_fails_too() {
    let try_write = |log: &Log| {
        let mut append = Append::default();
        append.add_entries(&[entry(1, 2)]).unwrap();
        log.write(append, true)
    };
    let (_dir, log) = begun();
    let (sender, second) = std::sync::mpsc::sync_channel(1);
    let shared = log.clone();
    once_at("log_fd::sync::err", move || {
        std::thread::spawn(move || sender.send(try_write(&shared)).unwrap());
        // Lets that thread begin its write. If it is later, it must fail as well.
        std::thread::sleep(std::time::Duration::from_millis(100));
        panic!("injected");
    });
    assert!(matches!(try_write(&log), Err(LogError::Sync(_))));
    assert!(matches!(
        second.recv().unwrap(),
        Err(LogError::FailedBefore)
    ));
}

#[cfg(feature = "failpoints")]
#[test]
fn a_read_survives_a_purge_that_moves_its_entries() {
    let (_dir, log) = begun();
    for index in 1..=PURGE_THRESHOLD_BYTES / FILE_BYTES + 2 {
        write_large(&log, index);
    }
    let shared = log.clone();
    once_at("log_file::read::err", move || {
        std::thread::spawn(move || shared.purge().unwrap())
            .join()
            .unwrap();
    });
    let read = log.entries(1, 3, None).unwrap();
    assert!(read.iter().map(|entry| entry.index).eq([1, 2]));
}
