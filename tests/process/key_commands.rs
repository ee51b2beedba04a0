//! Tests `put`, `get`, `del`, `watch`, `history` and `status`. `tests/clients/etcdctl` compares their
//! output with that of etcdctl.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Signal, kill_process};
use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};

use crate::command_line::output_of;
use crate::support::child::{Child, Command};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;

pub fn shell(server: &Server, line: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"stele() {{ "$STELE" "$@"; }}; {line}"#)]);
    shell.env("STELE", Program::Stele.path());
    shell.env("ETCDCTL_ENDPOINTS", server.url());
    shell.env("ETCDCTL_COMMAND_TIMEOUT", "10 minutes");
    shell.stdin(Stdio::null());
    shell
}

pub fn check(server: &Server, steps: &[(&str, i32, &str)]) {
    for &(line, code, text) in steps {
        let found = output_of(&mut shell(server, line));
        assert_eq!(found, (code, text.to_owned()), "{line}");
    }
}

pub async fn start() -> Server {
    Server::start(Settings::new(Program::Stele)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_of_the_readme_prints_what_it_says() {
    let readme = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let (_, rest) = readme.split_once("```console\n$ ").unwrap();
    let (session, _) = rest.split_once("```").unwrap();
    let server = start().await;
    for step in session.split("$ ") {
        let (line, output) = step.split_once('\n').unwrap();
        let code = i32::from(output.starts_with("Error"));
        check(&server, &[(line, code, output)]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_written_read_and_deleted() {
    let lost = "Error: not written: a has mod_revision 3, not 2\n";
    let no_value = "Error: put needs a value, as an argument or on stdin; '' is the empty value\n";
    let full = "Error: cannot write the output: No space left on device (os error 28)\n";
    let unclear = "Error: give only one of a range end, --prefix and --from-key\n";
    let steps = [
        ("stele put a 1 --if-mod-revision 0", 0, "OK\n"),
        (
            "stele put a -2 --if-mod-revision 2 --prev-kv",
            0,
            "OK\na\n1\n",
        ),
        ("stele put a 3 --if-mod-revision 2", 1, lost),
        ("stele put a", 128, no_value),
        (r"printf 'x\033\n' | stele put b", 0, "OK\n"),
        ("stele get '' --prefix", 0, "a\n-2\nb\nx\x1b\n\n"),
        ("stele get a --prefix=false --rev 2", 0, "a\n1\n"),
        ("stele --hex get a", 0, "\\x61\n\\x2d\\x32\n"),
        ("stele get a --from-key --count-only", 0, "2\n"),
        (
            "ETCDCTL_HEX=1 stele get b --keys-only --limit 0 --limit 1",
            0,
            "\\x62\n\n",
        ),
        (
            "ETCDCTL_WRITE_OUT=fields stele get a | grep Mod",
            0,
            "\"ModRevision\" : 3\n",
        ),
        ("stele history >/dev/full", 1, full),
        ("stele del a b --prefix", 128, unclear),
        ("stele del a c --range", 0, "2\n"),
    ];
    check(&start().await, &steps);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_a_terminal_get_no_control_characters() {
    let server = start().await;
    server.client().put("a\u{202e}", "é\x1b[J\nb").await;
    let on_terminal = r#"script -qec '"$STELE" get a --prefix' /dev/null"#;
    let steps = [
        (on_terminal, 0, "a\\xe2\\x80\\xae\r\né\\u001b[J\r\nb\r\n"),
        (
            "stele get a --prefix --keys-only",
            0,
            "a\\xe2\\x80\\xae\n\n",
        ),
        (
            "stele top --interval 1ms | grep -c 'a.xe2.x80.xae'",
            0,
            "1\n",
        ),
    ];
    check(&server, &steps);

    // These commands repeat a path, in their result and in their error.
    let dir = tempfile::tempdir().unwrap();
    for (line, expected_code) in [
        ("stele snapshot save 'a\u{202e}' 2>/dev/null", 0),
        ("stele snapshot status 'b\u{202e}'", 1),
    ] {
        let (code, text) = output_of(shell(&server, line).current_dir(&dir));
        assert_eq!(code, expected_code, "{text}");
        assert!(text.contains(r"\u202e"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_are_read_as_etcdctl_reads_them() {
    let server = start().await;
    for line in [
        "stele get a --insecure-skip-tls-verify=false --insecure-transport=true",
        "ETCDCTL_INSECURE_SKIP_TLS_VERIFY=0 ETCDCTL_CACERT= ETCDCTL_USER= stele get a",
        r#"stele --endpoints ":${ETCDCTL_ENDPOINTS##*:}" get a"#,
        r#"stele get a --endpoints ", $ETCDCTL_ENDPOINTS/" --dial-timeout '1 min'"#,
        "stele get a --user ann:secret",
    ] {
        check(&server, &[(line, 0, "")]);
    }
    let (code, text) = output_of(&mut shell(
        &server,
        r#"stele get a --insecure-transport=false --endpoints "${ETCDCTL_ENDPOINTS#*//}""#,
    ));
    assert!(code == 1 && text.contains("https://"), "{text}");
    let peer = format!("stele get a --endpoints {}", server.peer_address());
    let (code, text) = output_of(&mut shell(&server, &peer));
    assert!(code == 1 && text.contains("not a peer port"), "{text}");
    // This part is the server's, so any other client shows it too.
    assert!(text.contains("this port serves only members"), "{text}");
    let line = r#"stele status -w table --endpoints "$ETCDCTL_ENDPOINTS,unix:///missing""#;
    let (code, text) = output_of(&mut shell(&server, line));
    assert!(code == 1 && text.contains(" true │"), "{text}");
    assert!(text.contains("Error: unix:///missing: "), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_shows_the_revision_of_a_mistake() {
    let server = start().await;
    let client = server.client();
    client.put("a/1", "x").await;
    client.put("a/2", "x").await;
    client.delete("a/", "a0").await;
    for _ in 0..150 {
        client.put("other", "x").await;
    }
    let head = "REVISION     PUT DELETED  FIRST KEY\n";
    let (put, deletion) = (
        "       3       1       0  a/2\n",
        "       4       0       2  a/1\n",
    );
    let json = "{\"deleted\":0,\"first_key\":\"b3RoZXI=\",\"put\":1,\"revision\":154}\n";
    let steps = [
        (
            "stele history a/ --limit 2",
            0,
            &*format!("{head}{put}{deletion}"),
        ),
        ("stele history --deletions", 0, &format!("{head}{deletion}")),
        ("stele history missing/", 0, head),
        ("stele history --limit 1 -w json", 0, json),
    ];
    check(&server, &steps);
    client.compact(100).await;
    let compacted = format!("{head}The history before revision 100 is compacted.\n");
    let canceled = "Error: watch was canceled (etcdserver: mvcc: required revision has been \
        compacted; the oldest is 100)\n";
    let as_json = "stele watch a --rev 2 -w json 2>/dev/null | cut -d '}' -f 2";
    let fields =
        r#","Events":null,"CompactRevision":100,"Canceled":true,"Created":false,"CancelReason":"""#;
    let steps = [
        ("stele history a/", 0, &*compacted),
        ("stele watch a --rev 2", 5, canceled),
        (as_json, 0, &format!("{fields}\n")),
    ];
    check(&server, &steps);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_quorum_is_explained() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    cluster.servers[1].kill();
    for words in ["get a", "put a 1 --user ann:x", "lease grant 5", "watch a"] {
        let line = format!("stele {words} --command-timeout 300ms");
        let wait = Wait::until("the error names the cause").every_ms(50);
        loop {
            let (code, text) = output_of(&mut shell(&cluster.servers[0], &line));
            if code != 0 && text.contains("cannot reach a majority") {
                break;
            }
            wait.again((words, text)).await;
        }
    }
}

/// A command that runs until it is dropped.
pub struct Running(Child);

impl Running {
    pub fn start(server: &Server, line: &str, output: &Path) -> Running {
        let mut command = shell(server, &format!("exec {line}"));
        command.stdout(File::create(output).unwrap());
        Running(command.stderr(Stdio::null()).spawn().unwrap())
    }

    pub fn process_id(&self) -> u32 {
        self.0.id()
    }
}

pub async fn wait_for_text(output: &Path, text: &str) -> String {
    let wait = Wait::until("the command has printed the text").every_ms(50);
    loop {
        let found = fs::read_to_string(output).unwrap();
        if found.contains(text) {
            return found;
        }
        wait.again((text, found)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_does_not_take_a_program_for_a_range_end() {
    let (server, dir) = (start().await, tempfile::tempdir().unwrap());
    server.client().put("-b", "seen").await;
    let refusal = "cannot run the program \"echo\"";
    let cases = [
        ("a -- echo", refusal),
        ("a b -- echo -n x", refusal),
        ("-- -a -c", "seen"),
    ];
    for (arguments, text) in cases {
        let output = dir.path().join(arguments);
        let line = format!(r#""$STELE" watch --rev 1 {arguments} 2>&1"#);
        let _watch = Running::start(&server, &line, &output);
        wait_for_text(&output, text).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_and_top_go_on_after_a_restart() {
    let (mut server, dir) = (start().await, tempfile::tempdir().unwrap());
    let (watched, shown) = (dir.path().join("watch"), dir.path().join("top"));
    server.client().put("before", "1").await;
    let _watch = Running::start(&server, r#""$STELE" watch '' --prefix --rev 1"#, &watched);
    let top = r#"script -qec '"$STELE" top --interval 50ms' /dev/null"#;
    let _top = Running::start(&server, top, &shown);
    wait_for_text(&watched, "before").await;
    wait_for_text(&shown, "before").await;
    server.kill();
    wait_for_text(&shown, "Reconnecting").await;
    server.restart().await;
    server.client().put("after", "2").await;
    wait_for_text(&shown, "after").await;
    let events = wait_for_text(&watched, "2\n").await;
    assert_eq!(events, "PUT\nbefore\n1\nPUT\nafter\n2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_endpoint_that_answers_is_used() {
    let (first, second) = (start().await, start().await);
    first.client().put("name", "first").await;
    second.client().put("name", "second").await;
    let endpoints = format!("{},{}", first.url(), second.url());
    let line = format!("stele get name --endpoints {endpoints}");
    let patient = format!("{line} --dial-timeout 1m");
    check(&first, &[(&patient, 0, "name\nfirst\n")]);
    first.pause();
    check(&first, &[(&line, 0, "name\nsecond\n")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_if_its_password_is_refused_after_a_restart() {
    let (mut server, dir) = (start().await, tempfile::tempdir().unwrap());
    let output = dir.path().join("watch");
    server.client().put("before", "1").await;
    let line = r#""$STELE" watch before --rev 1 --user root:wrong 2>&1"#;
    let watch = Running::start(&server, line, &output);
    wait_for_text(&output, "before").await;
    let mut auth = AuthClient::new(server.channel());
    let (user, role) = ("root".to_owned(), "root".to_owned());
    let request = AuthUserAddRequest {
        name: user.clone(),
        password: "right".into(),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(request).await.unwrap();
    let request = AuthUserGrantRoleRequest { user, role };
    auth.user_grant_role(request).await.unwrap();
    server.kill();
    kill_process(watch.0.pid(), Signal::STOP).unwrap();
    server.restart().await;
    let mut auth = AuthClient::new(server.channel());
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    kill_process(watch.0.pid(), Signal::CONT).unwrap();
    wait_for_text(&output, "Error: etcdserver: authentication failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_on_a_terminal_says_what_to_try() {
    let (mut server, dir) = (start().await, tempfile::tempdir().unwrap());
    server.terminate().await;
    assert!(!server.log_tail().contains("put greeting"));
    let (url, peer_url, data) = (server.url(), server.peer_url(), dir.path().display());
    let line = format!(
        r#"script -qec 'exec "$STELE" --data-dir {data}/data --stele-console read \
            --listen-client-urls {url} --advertise-client-urls {url} \
            --listen-peer-urls {peer_url}' /dev/null"#
    );
    let output = dir.path().join("terminal");
    let _server = Running::start(&server, &line, &output);
    let text = wait_for_text(&output, &format!("The console is at {url}/console/")).await;
    assert!(text.contains(&format!(" put greeting hello --endpoints {url}\r\n")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_the_name_etcd_a_terminal_gets_only_log_lines() {
    let server = Server::create(Settings::new(Program::Stele));
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(Program::Stele.path(), dir.path().join("etcd")).unwrap();
    let (url, peer_url, data) = (server.url(), server.peer_url(), dir.path().display());
    let line = format!(
        r#"script -qec 'echo $$ >{data}/pid; exec {data}/etcd --data-dir {data}/data \
            --listen-client-urls {url} --advertise-client-urls {url} \
            --listen-peer-urls {peer_url}' /dev/null"#
    );
    let output = dir.path().join("terminal");
    let _server = Running::start(&server, &line, &output);
    wait_for_text(&output, "ready to serve client requests").await;
    let stop = format!("stele put a 1 && kill $(cat {data}/pid)");
    check(&server, &[(&stop, 0, "OK\n")]);
    let text = wait_for_text(&output, "stopping").await;
    assert!(text.lines().all(|line| line.starts_with('{')), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_call_to_a_tls_port_names_the_option_for_the_ca() {
    let server = Server::start(Settings::new(Program::Stele).tls()).await;
    let error = crate::calls::stele(&server.address(), "get a").unwrap_err();
    assert!(error.contains("--cacert"), "{error}");
}
