//! Which directories are opened, and which are refused.

use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::Duration;

use super::*;

#[track_caller]
fn assert_refused(path: &Path, problem: &str) {
    let error = open_data_dir(path).unwrap_err().to_string();
    assert!(error.contains(problem), "{error}");
}

#[test]
fn a_missing_directory_is_created_private() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("a/b");
    let dir = open_data_dir(&path).unwrap();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert!(dir.wal_dir(None).is_dir());
    drop(dir);
    open_data_dir(&path).expect("opens again");
}

#[test]
fn a_locked_directory_is_refused_unless_it_is_released_soon() {
    let root = tempfile::tempdir().unwrap();
    let first = open_data_dir(root.path()).unwrap();
    assert_refused(root.path(), "in use by another process");
    let ending = thread::spawn(move || {
        thread::sleep(Duration::from_millis(50));
        drop(first);
    });
    open_data_dir(root.path()).unwrap();
    ending.join().unwrap();
}

#[test]
fn foreign_directories_are_refused_and_left_alone() {
    let next = FORMAT_VERSION + 1;
    let (newer, too_new) = (
        format!("{FORMAT_PREFIX}{next}\n"),
        format!("written in format {next}"),
    );
    for (file, content, problem) in [
        ("member/snap/db", &[0; 4096][..], "of an etcd member"),
        ("member/snap/db", PLACEHOLDER.as_bytes(), "is no backup"),
        ("PG_VERSION", b"17", "PostgreSQL"),
        ("state/file", b"", "without the file that names its format"),
        (FORMAT, newer.as_bytes(), &too_new),
    ] {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join(file);
        fs::create_dir_all(parent_of(&file)).unwrap();
        fs::write(file, content).unwrap();
        assert_refused(root.path(), problem);
        assert!(!root.path().join("member/FORMAT").exists());
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    open_data_dir(file.path()).expect_err("a file is no directory");
}

#[test]
fn a_restored_directory_opens_only_after_it_is_finished() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("new");
    let new = NewDataDir::begin(&path).unwrap();
    assert_refused(&path, "in use by another process");
    let second = NewDataDir::begin(&path).expect_err("one at a time");
    assert!(second.to_string().contains("in use by another process"));
    drop(new);
    assert!(!path.exists());

    fs::create_dir_all(path.join(replacement::KEPT)).unwrap();
    let new = NewDataDir::begin(&path).unwrap();
    fs::create_dir(new.state_dir()).unwrap();
    fs::write(new.state_dir().join("file"), "content").unwrap();
    new.finish().unwrap();
    let dir = open_data_dir(&path).unwrap();
    let text = fs::read_to_string(dir.state_dir().join("file")).unwrap();
    assert_eq!(text, "content");
    drop(dir);
    let refused = NewDataDir::begin(&path).expect_err("it is not empty");
    assert!(refused.to_string().contains("not empty"));
    assert!(path.join("member/FORMAT").exists());
}

#[test]
fn an_interrupted_restore_can_be_repeated() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("new");
    fs::create_dir_all(path.join("restoring/snap/state")).unwrap();
    assert_refused(&path, "restore it again");
    let new = NewDataDir::begin(&path).unwrap();
    assert!(!new.state_dir().exists());
    drop(new);
    assert_eq!(fs::read_dir(&path).unwrap().count(), 0);

    fs::create_dir_all(path.join("restoring")).unwrap();
    fs::write(path.join("notes"), "mine").unwrap();
    NewDataDir::begin(&path).expect_err("it holds another file");
    assert!(path.join("notes").exists());
}

#[test]
fn an_interrupted_first_start_is_finished() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join(MEMBER)).unwrap();
    fs::write(root.path().join("member/FORMAT.new"), "ste").unwrap();
    fs::create_dir_all(root.path().join("fixtures/client")).unwrap();
    open_data_dir(root.path()).unwrap();
}

#[test]
fn unrelated_files_are_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let names = [
        ".snapshot",
        ".ready",
        ".profile",
        ".keep",
        "etcd.sock",
        "lost+found",
    ];
    for name in names {
        fs::write(root.path().join(name), name).unwrap();
    }
    drop(open_data_dir(root.path()).unwrap());
    open_data_dir(root.path()).unwrap();
    for name in names {
        assert_eq!(fs::read(root.path().join(name)).unwrap(), name.as_bytes());
    }
}

#[test]
fn etcds_lock_is_held() {
    let root = tempfile::tempdir().unwrap();
    let _dir = open_data_dir(root.path()).unwrap();
    let database = File::open(etcd_database(root.path())).unwrap();
    database.try_lock_shared().unwrap_err();
}

#[test]
fn a_backup_that_was_copied_over_a_member_is_refused() {
    let root = tempfile::tempdir().unwrap();
    drop(open_data_dir(root.path()).unwrap());
    fs::write(etcd_database(root.path()), [0; 4096]).unwrap();
    assert_refused(root.path(), "was overwritten");
    fs::write(root.path().join(FORMAT), format!("{FORMAT_PREFIX}2\n")).unwrap();
    assert_refused(root.path(), "two members");
}

#[test]
fn a_garbled_format_file_is_written_again_only_beside_a_store() {
    let root = tempfile::tempdir().unwrap();
    let state_dir = open_data_dir(root.path()).unwrap().state_dir();
    let file = root.path().join(MEMBER).join(FORMAT);
    fs::write(&file, b"\xffgarbled").unwrap();
    assert_refused(root.path(), "not one that stele writes");

    fs::create_dir(state_dir).unwrap();
    open_data_dir(root.path()).unwrap();
    assert_eq!(format_in(&file).unwrap(), Some(FORMAT_VERSION));
}

#[test]
fn a_later_format_is_not_salvaged() {
    let root = tempfile::tempdir().unwrap();
    let state_dir = open_data_dir(root.path()).unwrap().state_dir();
    fs::create_dir(state_dir).unwrap();
    assert!(DamagedDir::open(root.path()).is_ok());

    let later = format!("{FORMAT_PREFIX}{}\n", FORMAT_VERSION + 1);
    fs::write(root.path().join(MEMBER).join(FORMAT), later).unwrap();
    let error = DamagedDir::open(root.path()).err().unwrap();
    assert!(error.to_string().contains("written in format"), "{error}");
}

#[test]
fn an_upgrade_waits_for_the_earlier_release_and_leaves_a_named_log_in_place() {
    let root = tempfile::tempdir().unwrap();
    let (path, log) = (root.path(), root.path().join("raft"));
    fs::write(path.join(FORMAT), format!("{FORMAT_PREFIX}2\n")).unwrap();
    for name in ["raft", "state-2", "statement", "member/wal"] {
        fs::create_dir_all(path.join(name).join("content")).unwrap();
    }
    let running = File::create(path.join(upgrade::LOCK)).unwrap();
    running.lock().unwrap();
    assert_refused(path, "in use by another process");
    drop(running);
    let elsewhere = LockedDir::new(path).unwrap().open(Some(&path.join("new")));
    let error = elsewhere.unwrap_err().to_string();
    assert!(error.contains("--wal-dir is empty"), "{error}");
    LockedDir::new(path).unwrap().open(Some(&log)).unwrap();
    for name in ["raft", "member/snap/state-2", "statement"] {
        assert!(path.join(name).join("content").exists(), "{name}");
    }
}

#[test]
fn the_imported_log_ends_up_in_the_wal_dir() {
    for is_link in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let [path, wal_dir, wrong] = ["data", "wal", "wrong"].map(|name| root.path().join(name));
        for name in [SNAP, WAL] {
            fs::create_dir_all(path.join(MEMBER).join(name)).unwrap();
        }
        fs::write(etcd_database(&path), [0; 4096]).unwrap();
        if is_link {
            std::os::unix::fs::symlink(path.join("member/wal"), &wal_dir).unwrap();
        }
        let mut dir = LockedDir::new(&path).unwrap();
        let files = Replacement::begin(&mut dir, Some(&wal_dir)).unwrap();
        files.prepare().unwrap();
        fs::create_dir_all(files.new_wal_dir().join("new.wal")).unwrap();
        files.commit(false, ()).unwrap();
        drop(dir);
        let open = |wal_dir| LockedDir::new(&path).unwrap().open(Some(wal_dir));
        assert!(is_link || open(&wrong).is_err());
        open(&wal_dir).unwrap();
        assert!(wal_dir.join("new.wal").exists());
    }
}
