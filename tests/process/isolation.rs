//! Tests the guarantees of `tests/support/child.rs`. Two tests run this test program again, so that
//! they can choose what it inherits and how it ends.

use std::fs;
use std::io::ErrorKind;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Signal, kill_process_group};

use crate::command_line::output_of;
use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};
use crate::support::settings::is_set;
use crate::support::wait::{PATIENCE, Wait};

/// Set in the second run of a test.
const INNER_RUN: &str = "STELE_TEST_INNER_RUN";

#[test]
fn a_child_inherits_no_signals_terminal_umask_or_settings() {
    if is_set(INNER_RUN) {
        return check_what_a_child_inherits();
    }

    let line = r#"umask 077; exec env --ignore-signal=HUP,INT,CHLD --block-signal=TERM \
        "$TESTS" a_child_inherits_no_signals"#;
    let mut terminal = Command::new("script");
    terminal.args(["-qec", line, "/dev/null"]);
    terminal.env("TESTS", Program::Itself.path());
    terminal.env(INNER_RUN, "1");
    for name in [
        "ETCD_NAME",
        "ETCDCTL_USER",
        "http_proxy",
        "ALL_PROXY",
        "LANG",
        "LC_ALL",
    ] {
        terminal.env(name, "from-the-caller");
    }

    let (code, text) = output_of(&mut terminal);
    assert!(code == 0 && text.contains(" 1 passed"), "{text}");
}

fn check_what_a_child_inherits() {
    let (_, status) = output_of(Command::new("cat").arg("/proc/self/status"));
    for field in ["SigIgn:\t", "SigBlk:\t"] {
        let (_, rest) = status.split_once(field).unwrap();
        let mask = u64::from_str_radix(&rest[..16], 16).unwrap();
        let standard_signals = mask & 0x7fff_ffff;
        assert_eq!(standard_signals, 0, "{field}");
    }

    for condition in [
        "test $(umask) = 0022",
        "! env | grep from-the-caller >&2",
        "! test -t 0 && ! test -t 1 && ! test -t 2",
        "! (: </dev/tty)",
    ] {
        let status = Command::new("sh").args(["-c", condition]).status();
        assert!(status.unwrap().success(), "{condition}");
    }
}

#[tokio::test]
async fn a_killed_run_leaves_no_process() {
    if is_set(INNER_RUN) {
        return start_processes_and_sleep().await;
    }

    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(Program::Itself.path());
    command.args(["--nocapture", "a_killed_run_leaves_no_process"]);
    command.env(INNER_RUN, "1").current_dir(&dir);
    command.process_group(0).stdout(Stdio::piped());
    let mut run = command.spawn().unwrap();
    let pids = loop {
        let line = run.read_line().unwrap();
        assert!(!line.is_empty(), "the inner run has failed");
        if let Some((_, pids)) = line.split_once("started: ") {
            break pids.to_owned();
        }
    };
    assert!(pids.split_whitespace().all(is_alive), "{pids}");

    kill_process_group(run.pid(), Signal::KILL).unwrap();

    let wait = Wait::until("the run's processes have exited");
    while pids.split_whitespace().any(is_alive) {
        wait.again(&pids).await;
    }
}

/// Starts a server and pauses it, and starts an orphan in a session of its own.
async fn start_processes_and_sleep() {
    let dir = std::env::current_dir().unwrap();
    let server = Server::start(Settings::new(Program::Stele).below(&dir)).await;
    server.pause();

    let script = "sleep 600 >/dev/null 2>&1 & echo $!";
    let (_, orphan) = output_of(Command::new("setsid").args(["sh", "-c", script]));

    println!("started: {} {orphan}", server.process_id().unwrap());
    tokio::time::sleep(PATIENCE).await;
}

/// A zombie counts as dead, because the first process of a container may never wait for it.
fn is_alive(pid: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

#[test]
fn every_wait_has_a_deadline() {
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped());
        command.patience(Duration::from_millis(100));
        command
    };

    let mut silent = shell("exec sleep 600");
    let mut keeps_pipe_open = shell("sleep 600 &");
    for error in [
        silent.status().unwrap_err(),
        silent.output().unwrap_err(),
        silent.spawn().unwrap().read_line().unwrap_err(),
        keeps_pipe_open.output().unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(error.to_string().contains("sleep 600"), "{error}");
    }
}

#[test]
fn a_dropped_child_is_killed() {
    let child = Command::new("sleep").arg("600").spawn().unwrap();
    let pid = child.id().to_string();
    drop(child);
    assert!(!is_alive(&pid));
}
