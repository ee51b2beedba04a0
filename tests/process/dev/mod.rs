//! Tests `stele dev` and `--stele-exit-with-parent`: what they start, and that nothing is left.

mod cluster;
mod explore;
mod trace;

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

use crate::command_line::output_of;
use crate::support::child::{Child, Command};
use crate::support::client::Client;
use crate::support::ports::free_port;
use crate::support::process::Program;
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::support::web::fetch;

/// A working directory with a temporary directory in it. Its processes are known by their `TMPDIR`.
struct Sandbox(TempDir);

impl Sandbox {
    fn new() -> Sandbox {
        let sandbox = Sandbox(tempfile::tempdir().unwrap());
        fs::create_dir(sandbox.path("tmp")).unwrap();
        sandbox
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, program: impl Into<PathBuf>) -> Command {
        let mut command = Command::new(program.into());
        command.current_dir(self.0.path()).stdin(Stdio::null());
        command.env("TMPDIR", self.path("tmp"));
        command.env("STELE", Program::Stele.path());
        command
    }

    fn dev(&self, line: &str) -> Command {
        let mut command = self.command(Program::Stele.path());
        command.arg("dev").args(line.split(' '));
        command
    }

    /// Starts `stele dev`, and returns what it prints for a test harness.
    fn serve(&self, line: &str) -> (Child, Value) {
        let (child, line) = first_line(&mut self.dev(&format!("--port 0 -w json {line}")));
        (child, serde_json::from_str(&line).unwrap())
    }

    /// The running processes, each with its command line.
    fn processes(&self) -> Vec<(Pid, String)> {
        let mark = format!("TMPDIR={}\0", self.path("tmp").display());
        let found = fs::read_dir("/proc").unwrap().filter_map(|entry| {
            let entry = entry.ok()?;
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let read = |name| fs::read_to_string(entry.path().join(name)).ok();
            let line = read("cmdline")?.replace('\0', " ");
            read("environ")?.contains(&mark).then_some((pid, line))
        });
        found.collect()
    }

    /// The process whose command line contains `text`.
    fn process(&self, text: &str) -> Pid {
        let mut processes = self.processes().into_iter();
        processes.find(|(_, line)| line.contains(text)).unwrap().0
    }

    /// Runs a shell's `line` in a new terminal, whose keyboard is the child's stdin.
    fn in_terminal(&self, line: &str) -> Child {
        let mut script = self.command("script");
        script.args(["-qefc", line, "screen"]);
        script.stdin(Stdio::piped()).stdout(Stdio::null());
        script.spawn().expect("util-linux's script is installed")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    async fn wait_for_text(&self, name: &str, text: &str) {
        let wait = Wait::until("the file has the text");
        while !self.read(name).contains(text) {
            wait.again((name, text, self.read(name))).await;
        }
    }

    fn leftovers(&self) -> Vec<String> {
        let files = fs::read_dir(self.path("tmp")).unwrap();
        let files = files.map(|entry| format!("{entry:?}"));
        let processes = self.processes().into_iter().map(|(_, line)| line);
        processes.chain(files).collect()
    }

    #[track_caller]
    fn assert_empty(&self) {
        assert_eq!(self.leftovers(), [""; 0]);
    }

    async fn wait_until_empty(&self) {
        let wait = Wait::until("nothing is left");
        while !self.leftovers().is_empty() {
            wait.again(self.leftovers()).await;
        }
    }
}

impl Drop for Sandbox {
    /// Ends what a failed test has left.
    fn drop(&mut self) {
        for (pid, _) in self.processes() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn first_line(command: &mut Command) -> (Child, String) {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let line = child.read_line().unwrap();
    (child, line)
}

fn stop(mut child: Child, signal: Signal) -> Option<i32> {
    kill_process(child.pid(), signal).unwrap();
    child.wait().unwrap().code()
}

fn endpoints(printed: &Value) -> Vec<String> {
    serde_json::from_value(printed["endpoints"].clone()).unwrap()
}

async fn value_of(url: &str, key: &'static str) -> String {
    let found = Client::new(url).must(get_request(key)).await;
    String::from_utf8(found.kvs[0].value.to_vec()).unwrap()
}

#[test]
fn a_command_gets_the_endpoints_and_stdout_and_decides_the_exit_status() {
    let (sandbox, port) = (Sandbox::new(), free_port());
    let mut dev = sandbox.dev(&format!("--port {port} -- sh -c"));
    dev.arg("sleep 600 & echo $ETCD_ENDPOINTS $ETCDCTL_ENDPOINTS $ETCD_NAME; exit 7");
    dev.env("ETCD_NAME", "mine").env("ETCD_CONFIG_FILE", "none");
    let output = dev.output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(7), "{log}");
    let url = format!("http://127.0.0.1:{port}");
    assert_eq!(output.stdout, format!("{url} {url} mine\n").as_bytes());
    assert!(log.contains(&url) && !log.contains(" info "), "{log}");
    sandbox.assert_empty();
}

#[tokio::test]
async fn a_cluster_starts_from_a_map_and_from_a_snapshot() {
    let sandbox = Sandbox::new();
    let many = String::from_iter((0..300).map(|number| format!("/many/{number}: x\n")));
    let yaml = format!("/version: 1.10\n/json: '{{\"a\": 1}}'\n{many}");
    fs::write(sandbox.path("keys.yaml"), yaml).unwrap();
    let mut save = sandbox.dev("--port 0 --load keys.yaml -- sh -c");
    let (code, text) = output_of(save.arg(r#""$STELE" snapshot save saved"#));
    assert_eq!(code, 0, "{text}");
    for file in ["keys.yaml", "saved"] {
        let (dev, printed) = sandbox.serve(&format!("--members 3 --load {file}"));
        let urls = endpoints(&printed);
        assert_eq!(urls.len(), 3);
        Client::new(&urls[2]).put("/new", "shared").await;
        for url in &urls {
            assert_eq!(value_of(url, "/new").await, "shared");
            assert_eq!(value_of(url, "/version").await, "1.10");
            assert_eq!(value_of(url, "/json").await, r#"{"a": 1}"#);
            assert_eq!(Client::new(url).count("/many", 0).await, 300);
        }
        assert_eq!(printed["console"], format!("{}/console/", urls[0]));
        let address = urls[0].trim_start_matches("http://");
        assert_eq!(fetch(address, "GET", "/console/").await.unwrap().0, 200);
        assert_eq!(stop(dev, Signal::INT), Some(0));
        sandbox.assert_empty();
    }
}

#[tokio::test]
async fn chaos_begins_after_the_load_with_a_seed_for_each_member() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("keys.json"), r#"{"/face": "\ud83d\ude00"}"#).unwrap();
    let (dev, printed) = sandbox.serve("--chaos --members 2 --load keys.json");
    let seed = printed["chaos_seed"].as_u64().unwrap();
    let processes = sandbox.processes();
    for flag in [seed, seed + 1].map(|seed| format!("--stele-chaos={seed} ")) {
        let has_flag = |(_, line): &(Pid, String)| line.contains(&flag);
        assert!(processes.iter().any(has_flag), "{processes:?}");
    }
    let client = Client::new(&endpoints(&printed)[1]);
    let wait = Wait::until("a read gets no fault");
    let found = loop {
        match client.call(get_request("/face")).await {
            Ok(found) => break found,
            Err(status) => wait.again(status).await,
        }
    };
    assert_eq!(found.kvs[0].value, "\u{1f600}");
    assert_eq!(stop(dev, Signal::TERM), Some(0));
    let (_, text) = output_of(&mut sandbox.dev("--port 0 --chaos 42 -- true"));
    assert!(text.contains("--chaos 42"), "{text}");
}

#[test]
fn a_signal_reaches_the_command_while_the_server_still_runs() {
    let script = r#"trap '"$STELE" snapshot save saved >&2 && exit 9' INT TERM
        echo started; sleep 600 & wait"#;
    for signal in [Signal::INT, Signal::TERM] {
        let sandbox = Sandbox::new();
        let mut dev = sandbox.dev("--port 0 -- sh -c");
        let (dev, _) = first_line(dev.arg(script).process_group(0));
        assert_eq!(stop(dev, signal), Some(9));
        sandbox.assert_empty();
    }
}

#[test]
fn a_command_that_ignores_the_signal_is_killed() {
    let sandbox = Sandbox::new();
    let mut dev = sandbox.dev("--port 0 -- sh -c");
    let (dev, _) = first_line(dev.arg("trap '' TERM; echo started; sleep 600"));
    assert_eq!(stop(dev, Signal::TERM), Some(143));
    sandbox.assert_empty();
}

#[tokio::test]
async fn nothing_is_left_after_kill_9() {
    for victim in ["stele dev", "its group", " guard-dev ", " supervise-dev "] {
        let sandbox = Sandbox::new();
        let mut dev = sandbox.dev("--port 0 -- sh -c");
        dev.arg("setsid sleep 600 & echo started; sleep 600");
        let (mut dev, _) = first_line(dev.process_group(0));
        assert_eq!(fs::read_dir(sandbox.path("tmp")).unwrap().count(), 1);
        match victim {
            "stele dev" => kill_process(dev.pid(), Signal::KILL),
            "its group" => kill_process_group(dev.pid(), Signal::KILL),
            _ => kill_process(sandbox.process(victim), Signal::KILL),
        }
        .unwrap();
        assert!(!dev.wait().unwrap().success());
        sandbox.wait_until_empty().await;
    }
}

#[tokio::test]
async fn warnings_are_shown_and_only_the_last_members_exit_is_a_failure() {
    let sandbox = Sandbox::new();
    let mut dev = sandbox.dev("--port 0 --members 2 -w json");
    dev.stderr(fs::File::create(sandbox.path("log")).unwrap());
    let (mut dev, _) = first_line(&mut dev);
    let log = || fs::read_to_string(sandbox.path("log")).unwrap();
    let kill = |flag: &str| kill_process(sandbox.process(flag), Signal::KILL).unwrap();
    kill("--name=dev2");
    let is_warning = |line: &str| line.starts_with("dev1: ") && line.contains(" warn lost the");
    let wait = Wait::until("the exit and the other member's warning are shown");
    while !log().contains("dev2: ended with signal: 9") || !log().lines().any(is_warning) {
        wait.again(log()).await;
    }
    kill("--name=dev1");
    assert_eq!(dev.wait().unwrap().code(), Some(1));
    assert!(log().contains("all members have exited"), "{}", log());
    sandbox.assert_empty();
}

#[test]
fn errors_name_their_cause() {
    let sandbox = Sandbox::new();
    let fails = |line: &str, code: i32, cause: &str| {
        let (found, text) = output_of(&mut sandbox.dev(line));
        assert!(found == code && text.contains(cause), "{found}: {text}");
        sandbox.assert_empty();
    };
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = busy.local_addr().unwrap().port();
    let in_use = format!("port {port} is already in use");
    fails(&format!("--port {port} -- true"), 1, &in_use);
    fails("--port 65535 --members 2 -- true", 1, "--port");
    fails("--runs 3 -- true", 128, "need --explore");
    fails("--replay error:Put -- true", 1, "ACTION:METHOD:KEY:NUMBER");
    fails(
        "--server-option=--name=a -- true",
        1,
        "sets this option itself",
    );
    fails("--members 0 -- true", 1, "--members");
    fails("--port 0 -- ./none", 127, r#"cannot run "./none": No such"#);
    fails("--port 0 -- ./tmp", 126, "Permission denied");
    fails("--port 0 --load none -- true", 1, "load none: No such file");
    let large = format!("a: b\nlarge: {}", "x".repeat(1_600_000));
    let aliases = (0..300).fold(format!("a: &a {}", "x".repeat(1 << 20)), |text, key| {
        text + &format!("\n{key}: *a")
    });
    let cut_snapshot = [&[0; 16][..], &[0xED, 0xDA, 0x0C, 0xED]].concat();
    for (content, cause) in [
        (&b""[..], "it is empty"),
        (b"\xff", "not UTF-8"),
        (b"[a]", "expected a map"),
        (br#"{"a": 1,5}"#, "broken JSON"),
        (br#"{"header": {}, "a": 1}"#, "expected a string"),
        (b" a: !!binary YQ==", r#"YAML tag "!!binary""#),
        (&vec![b'['; 100_000], "open brackets"),
        (aliases.as_bytes(), "aliases expand"),
        (b"a: b\nc: {d: e}", "line 2"),
        (b"a: b\na: c", r#""a" occurs twice"#),
        (br#"{"": "a"}"#, "a key is empty"),
        (large.as_bytes(), r#""large": etcdserver: request is too"#),
        (&cut_snapshot, "cannot load bad: "),
    ] {
        fs::write(sandbox.path("bad"), content).unwrap();
        fails("--port 0 --load bad -- true", 1, cause);
    }
}

const SERVER: &str = "\"$STELE\" --data-dir data --log-outputs log --unsafe-no-fsync \
    --listen-client-urls http://127.0.0.1:0 --advertise-client-urls http://127.0.0.1:0 \
    --listen-peer-urls http://127.0.0.1:0";

#[tokio::test]
async fn a_server_exits_with_its_parent_but_not_with_the_thread_that_started_it() {
    let sandbox = Sandbox::new();
    let log = || fs::read_to_string(sandbox.path("log")).unwrap_or_default();
    let start = async |script: String, count: usize| {
        let mut shell = sandbox.command("sh");
        shell.args(["-c", &script]);
        shell.env("ETCD_STELE_EXIT_WITH_PARENT", "true");
        let (read, write) = std::io::pipe().unwrap();
        // The thread ends after the server has started.
        let thread = std::thread::spawn(move || {
            let child = shell.spawn();
            BufReader::new(read).read_line(&mut String::new()).unwrap();
            child
        });
        let wait = Wait::until("the server is ready");
        while log().matches("ready to serve").count() < count {
            wait.again(log()).await;
        }
        drop(write);
        thread.join().unwrap().unwrap()
    };
    let server = start(format!("exec {SERVER}"), 1).await;
    // Give the server several chances to stop by mistake.
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    assert_eq!(stop(server, Signal::TERM), Some(0));
    assert!(!log().contains("parent exited"), "{}", log());

    let shell = start(format!("{SERVER} & wait"), 2).await;
    assert_eq!(stop(shell, Signal::KILL), None);
    sandbox.wait_until_empty().await;
    assert!(log().contains("parent exited"), "{}", log());
}

#[tokio::test]
async fn a_server_notices_a_parent_that_exited_before_it_started() {
    let sandbox = Sandbox::new();
    let script = format!(
        "(while [ -e /proc/$$ ]; do sleep 0.05; done; exec {SERVER} --stele-exit-with-parent) &"
    );
    let mut shell = sandbox.command("setsid");
    assert!(
        shell
            .args(["sh", "-c", &script])
            .status()
            .unwrap()
            .success()
    );
    let log = || fs::read_to_string(sandbox.path("log")).unwrap_or_default();
    let wait = Wait::until("the server stops");
    while !log().contains("parent exited") {
        wait.again(log()).await;
    }
    sandbox.wait_until_empty().await;
}

#[test]
fn the_orphan_of_a_process_that_the_shell_has_started_is_spared() {
    let sandbox = Sandbox::new();
    let script = r#"
        (sleep 300 & echo $! > pid; until [ -e go ]; do sleep 0.05; done; touch gone) >/dev/null 2>&1 &
        exec "$STELE" dev --port 0 -- sh -c 'touch go; until [ -e gone ]; do sleep 0.05; done; sleep 0.2'
    "#;
    let status = sandbox.command("sh").args(["-c", script]).status();
    assert!(status.unwrap().success());
    let pid = fs::read_to_string(sandbox.path("pid")).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
    assert!(sandbox.processes().iter().any(|(left, _)| *left == pid));
    kill_process(pid, Signal::KILL).unwrap();
}

#[tokio::test]
async fn json_may_have_both_numbers_and_surrogate_pairs() {
    let sandbox = Sandbox::new();
    let json = r#"{"/a":1.10, "/e":"\ud83d\ude00", "/q":"\"1\\", "/t": true}"#;
    fs::write(sandbox.path("keys.json"), json).unwrap();
    let (mut child, printed) = sandbox.serve("--load keys.json");
    let client = Client::new(printed["endpoints"][0].as_str().unwrap());
    for (key, value) in [
        ("/a", "1.10"),
        ("/e", "\u{1f600}"),
        ("/q", "\"1\\"),
        ("/t", "true"),
    ] {
        assert_eq!(client.must(get_request(key)).await.kvs[0].value, value);
    }
    child.kill().unwrap();
    child.wait().unwrap();
    sandbox.wait_until_empty().await;
}

#[test]
fn a_loaded_snapshot_keeps_its_revisions_and_its_history() {
    let sandbox = Sandbox::new();
    let script = r#""$STELE" dev --port 0 -- sh -c \
            '"$STELE" put key first && "$STELE" put key second && "$STELE" snapshot save saved' &&
        "$STELE" dev --port 0 --load saved -- "$STELE" get key --rev 2"#;
    let (code, text) = output_of(sandbox.command("bash").args(["-c", script]));
    assert!(code == 0 && text.contains("key\nfirst\n"), "{text}");
}

#[test]
fn a_snapshot_may_come_from_a_pipe() {
    let sandbox = Sandbox::new();
    let script = r#"echo '/piped: v' |
        "$STELE" dev --port 0 --load /dev/stdin -- "$STELE" snapshot save saved &&
        "$STELE" dev --port 0 --load <(cat saved) -- "$STELE" snapshot save again"#;
    let (code, text) = output_of(sandbox.command("bash").args(["-c", script]));
    assert_eq!(code, 0, "{text}");
    let again = fs::read(sandbox.path("again")).unwrap();
    assert!(String::from_utf8_lossy(&again).contains("/piped"));
    sandbox.assert_empty();
}

#[tokio::test]
async fn a_terminal_with_tostop_shows_the_output_and_the_command_ignores_no_stop_signal() {
    let sandbox = Sandbox::new();
    let line = r#"stty tostop; "$STELE" dev --port 0 -- grep -E 'Sig(Ign|Blk)' /proc/self/status"#;
    let mut terminal =
        sandbox.in_terminal(&format!("grep SigIgn /proc/self/status >before; {line}"));
    sandbox.wait_for_text("screen", "Endpoints:").await;
    assert!(terminal.wait().unwrap().success());
    let screen = sandbox.read("screen");
    // Only SIGTSTP, SIGTTIN and SIGTTOU count.
    let ignored = |text: &str| {
        let mask = text.split_once("SigIgn:\t").unwrap().1;
        u64::from_str_radix(&mask[..16], 16).unwrap() & (0b111 << 19)
    };
    assert_eq!(ignored(&screen), ignored(&sandbox.read("before")));
    assert!(screen.contains("SigBlk:\t0000000000000000"), "{screen}");
    sandbox.assert_empty();
}

#[tokio::test]
async fn in_a_terminal_the_command_gets_one_sigint_from_ctrl_c_and_from_kill() {
    // A second SIGINT would arrive while the command saves the snapshot.
    let script = r#"trap 'echo INT >>log' INT
        echo started >>log; until grep -q INT log; do sleep 0.05; done
        "$STELE" snapshot save saved && exit 9"#;
    for is_ctrl_c in [true, false] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.path("command"), script).unwrap();
        let line = r#"echo $$ >pid; exec "$STELE" dev --port 0 -- sh command"#;
        let mut terminal = sandbox.in_terminal(line);
        let mut keyboard = terminal.stdin.take().unwrap();
        sandbox.wait_for_text("log", "started").await;
        let dev = Pid::from_raw(sandbox.read("pid").trim().parse().unwrap()).unwrap();
        match is_ctrl_c {
            true => keyboard.write_all(b"\x03").unwrap(),
            false => kill_process(dev, Signal::INT).unwrap(),
        }
        assert_eq!(
            terminal.wait().unwrap().code(),
            Some(9),
            "{}",
            sandbox.read("screen")
        );
        assert_eq!(sandbox.read("log"), "started\nINT\n");
        sandbox.assert_empty();
    }
}

#[tokio::test]
async fn a_signal_to_the_process_group_reaches_the_command_once() {
    // A second signal would arrive while the command saves the snapshot.
    let script = r#"trap 'echo signal >>log' TERM HUP
        echo started >>log; until grep -q signal log; do sleep 0.05; done
        "$STELE" snapshot save saved && exit 9"#;
    for signal in [Signal::TERM, Signal::HUP] {
        let sandbox = Sandbox::new();
        let mut dev = sandbox.dev("--port 0 -- sh -c");
        dev.arg(script).process_group(0).stdout(Stdio::null());
        let mut dev = dev.spawn().unwrap();
        sandbox.wait_for_text("log", "started").await;
        kill_process_group(dev.pid(), signal).unwrap();
        assert_eq!(dev.wait().unwrap().code(), Some(9));
        assert_eq!(sandbox.read("log"), "started\nsignal\n");
        sandbox.assert_empty();
    }
}

#[tokio::test]
async fn a_stopped_job_ends_with_its_shell() {
    let sandbox = Sandbox::new();
    // The command stops its group, as Ctrl-Z does. The shell then exits.
    let line = r#"set -m; "$STELE" dev --port 0 -- sh -c 'kill -TSTP 0; sleep 600'
        echo stopped >log; kill -9 $$"#;
    let mut terminal = sandbox.in_terminal(line);
    sandbox.wait_for_text("log", "stopped").await;
    terminal.wait().unwrap();
    sandbox.wait_until_empty().await;
}

#[tokio::test]
async fn sighup_to_all_its_processes_ends_it_unless_it_is_ignored() {
    for (launcher, code) in [("env", 129), ("nohup", 143)] {
        let sandbox = Sandbox::new();
        let mut dev = sandbox.command(launcher);
        dev.arg(Program::Stele.path());
        dev.args("dev --port 0 -- sh -c".split(' '));
        let (mut dev, command) = first_line(dev.arg("echo $$; exec sleep 600"));
        let processes = sandbox.processes().into_iter();
        let own = processes.filter(|(_, line)| line.contains("-dev ") || line.contains(" dev "));
        for (pid, _) in own {
            // An earlier signal may have ended the process already.
            assert!(matches!(
                kill_process(pid, Signal::HUP),
                Ok(()) | Err(Errno::SRCH)
            ));
        }
        if launcher == "nohup" {
            let command = Pid::from_raw(command.trim().parse().unwrap()).unwrap();
            kill_process(command, Signal::HUP).unwrap();
            kill_process(dev.pid(), Signal::TERM).unwrap();
        }
        assert_eq!(dev.wait().unwrap().code(), Some(code));
        sandbox.assert_empty();
    }
}

#[tokio::test]
async fn a_full_stderr_blocks_neither_the_command_nor_the_cleanup() {
    let sandbox = Sandbox::new();
    let (_unread, stderr) = std::io::pipe().unwrap();
    fcntl_setfl(&stderr, OFlags::NONBLOCK).unwrap();
    while (&stderr).write(b"x").is_ok() {}
    fcntl_setfl(&stderr, OFlags::empty()).unwrap();
    let mut dev = sandbox.dev("--port 0 -- sh -c");
    dev.arg("echo started >log; exec sleep 600").stderr(stderr);
    let dev = dev.spawn().unwrap();
    sandbox.wait_for_text("log", "started").await;
    assert_eq!(stop(dev, Signal::TERM), Some(143));
    sandbox.assert_empty();
}
