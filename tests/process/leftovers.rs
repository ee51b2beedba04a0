//! Tests that a command which is killed leaves no copy of the data behind.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::support::child::{Child, Command};
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::run_script;
use crate::support::wait::Wait;

/// A server with enough data that a command can be caught at work, and a working directory with the
/// empty folders `tmp`, `initial` and `out`.
struct Scene {
    server: Server,
    dir: TempDir,
}

impl Scene {
    async fn new() -> Scene {
        let dir = tempfile::tempdir().unwrap();
        for name in ["tmp", "initial", "out"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let archive = format!("--stele-archive={}/archive", dir.path().display());
        let server = Server::start(Settings::new(Program::Stele).argument(&archive)).await;
        for number in 0..20 {
            let value = vec![7; 500_000];
            server.client().put(format!("{number}"), value).await;
        }
        Scene { server, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().canonicalize().unwrap().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(Program::Stele.path());
        command.args(line.split(' ')).current_dir(&self.dir);
        command.env("TMPDIR", self.path("tmp"));
        command.env("ETCDCTL_ENDPOINTS", self.server.url());
        command.process_group(0);
        command
    }

    fn run(&self, line: &str) {
        assert!(self.command(line).status().unwrap().success(), "{line}");
    }

    /// Makes `out` a copy of `initial`.
    fn reset_out(&self) {
        run_script(self.dir.path(), "rm -r out && cp -a initial out");
    }

    /// Starts the command, and stops it while it has a file below `watched` open. If the command ends
    /// before that, `out` is reset for another attempt.
    async fn catch(&self, line: &str, watched: &Path) -> Child {
        let wait = Wait::until("the command has a temporary file").every_ms(1);
        loop {
            let mut child = self.command(line).stderr(Stdio::null()).spawn().unwrap();
            while child.try_wait().unwrap().is_none() {
                kill_process(child.pid(), Signal::STOP).unwrap();
                if has_open_file(&child, watched) {
                    return child;
                }
                kill_process(child.pid(), Signal::CONT).unwrap();
                wait.again(line).await;
            }
            self.reset_out();
        }
    }

    /// Kills the command's process group, as `timeout -s KILL` does. `watched` must become empty.
    async fn assert_leaves_nothing(&self, line: &str, watched: &Path) {
        let mut child = self.catch(line, watched).await;
        kill_process_group(child.pid(), Signal::KILL).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));

        let wait = Wait::until("the temporary files are gone");
        while !names_in(watched).is_empty() {
            wait.again((line, names_in(watched))).await;
        }
    }
}

fn has_open_file(child: &Child, dir: &Path) -> bool {
    let Ok(links) = fs::read_dir(format!("/proc/{}/fd", child.id())) else {
        return false;
    };
    links.flatten().any(|link| {
        let is_below = fs::read_link(link.path()).is_ok_and(|file| file.starts_with(dir));
        is_below && link.path().is_file()
    })
}

fn child_of(parent: &Child) -> Pid {
    let line = format!("\nPPid:\t{}\n", parent.id());
    let is_child = |process: &PathBuf| {
        fs::read_to_string(process.join("status")).is_ok_and(|status| status.contains(&line))
    };
    let child = names_in(Path::new("/proc"))
        .into_iter()
        .find(is_child)
        .unwrap();
    let number = child.file_name().unwrap().to_str().unwrap().parse();
    Pid::from_raw(number.unwrap()).unwrap()
}

fn names_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_checks_leave_nothing() {
    let scene = Scene::new().await;
    for line in ["check cluster", "check move"] {
        scene.assert_leaves_nothing(line, &scene.path("tmp")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_save_leaves_nothing() {
    let scene = Scene::new().await;
    let line = "snapshot save out/saved.db";
    scene.assert_leaves_nothing(line, &scene.path("out")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_commands_of_the_archive_leave_nothing() {
    let scene = Scene::new().await;
    let url = format!("file://{}", scene.path("archive").display());
    let verify = format!("archive verify {url} --endpoints={}", scene.server.url());
    let wait = Wait::until("the archive has a base and all writes");
    while !scene.command(&verify).status().unwrap().success() {
        wait.again(&verify).await;
    }

    for (line, watched) in [
        (format!("archive verify {url}"), "tmp"),
        (format!("archive restore {url} out/restored.db"), "out"),
        (format!("snapshot restore {url} --data-dir=out"), "out"),
    ] {
        scene
            .assert_leaves_nothing(&line, &scene.path(watched))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_or_salvage_leaves_no_store() {
    let mut scene = Scene::new().await;
    scene.run("snapshot save saved.db");
    scene.server.stop().await;

    let store = scene.path("out/restoring/snap/state");
    for source in [scene.path("saved.db"), scene.server.data_dir()] {
        let line = format!("snapshot restore {} --data-dir=out", source.display());
        scene.assert_leaves_nothing(&line, &store).await;
        // This keeps a server from starting as a new member.
        assert!(scene.path("out/restoring").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_conversion_leaves_no_database() {
    let mut scene = Scene::new().await;
    scene.server.stop().await;

    fs::rename(scene.server.data_dir(), scene.path("initial/data")).unwrap();
    scene.reset_out();

    let line = "convert --to-etcd out/data";
    let new_files = scene.path("out/data/member/snap/converting");
    scene.assert_leaves_nothing(line, &new_files).await;
    scene.run(line);
}

/// The end of a container kills the cleaner too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_command_removes_an_abandoned_directory_but_none_in_use() {
    let scene = Scene::new().await;
    let out = scene.path("out");
    let mut stopped = scene.catch("snapshot save out/first.db", &out).await;
    let in_use = names_in(&out).remove(0);
    scene.run("snapshot save out/second.db");
    assert!(in_use.exists());

    kill_process(child_of(&stopped), Signal::KILL).unwrap();
    stopped.kill().unwrap();
    stopped.wait().unwrap();
    assert!(in_use.exists());

    scene.run("snapshot save out/second.db");
    assert_eq!(names_in(&out), [out.join("second.db")]);
}

/// The kernel discards the signals that a container's first process does not catch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a PID namespace: make compat"]
async fn a_command_obeys_sigterm_as_the_first_process() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let revision = server.client().put("key", "").await;
    let mut command = Command::new("unshare");
    if !geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--pid", "--kill-child"]);
    command.arg(Program::Stele.path());
    command.args(["watch", "key", &format!("--rev={revision}")]);
    command.env("ETCDCTL_ENDPOINTS", server.url());
    let mut unshare = command.stdout(Stdio::piped()).spawn().unwrap();

    // The first event shows that the command is at work.
    assert_eq!(unshare.read_line().unwrap(), "PUT\n");
    kill_process(child_of(&unshare), Signal::TERM).unwrap();
    assert_eq!(unshare.wait().unwrap().code(), Some(128 + libc::SIGTERM));
}

/// A container's first process must catch the signal, and its cleaner cannot outlive it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_is_asked_to_stop_cleans_up_without_its_cleaner() {
    let scene = Scene::new().await;
    for (line, folder) in [("snapshot save out/saved.db", "out"), ("check move", "tmp")] {
        for signal in [Signal::TERM, Signal::INT] {
            let watched = scene.path(folder);
            let mut child = scene.catch(line, &watched).await;
            let scratch = names_in(&watched).remove(0);
            kill_process(child_of(&child), Signal::KILL).unwrap();

            kill_process(child.pid(), signal).unwrap();
            kill_process(child.pid(), Signal::CONT).unwrap();
            child.wait().unwrap();
            assert!(!scratch.exists(), "{line}, {signal:?}");
            scene.reset_out();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_restore_keeps_a_folder_with_a_similar_name() {
    let scene = Scene::new().await;
    fs::create_dir(scene.path("out/stele-tmp-20270104-backup")).unwrap();
    scene.run("snapshot save out/stele-tmp-20270104-backup/saved.db");

    let line = "snapshot restore out/stele-tmp-20270104-backup/saved.db --data-dir=out";
    assert!(!scene.command(line).status().unwrap().success());
    assert!(
        scene
            .path("out/stele-tmp-20270104-backup/saved.db")
            .exists()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_works_under_a_umask_for_private_files() {
    let scene = Scene::new().await;
    // Root ignores permissions while it has these capabilities.
    let launcher = if geteuid().is_root() {
        "setpriv --bounding-set -dac_override,-dac_read_search"
    } else {
        ""
    };
    let script = format!(
        "umask 177; {launcher} '{}' snapshot save out/saved.db --endpoints={}",
        Program::Stele.path().canonicalize().unwrap().display(),
        scene.server.url()
    );
    run_script(scene.dir.path(), &script);
    assert_eq!(names_in(&scene.path("out")), [scene.path("out/saved.db")]);
}
