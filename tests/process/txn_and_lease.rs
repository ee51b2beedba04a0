//! Tests `txn` and `lease`, above all with input that etcdctl refuses or misreads.
//! `tests/clients/etcdctl` compares their output with that of etcdctl.

use std::fs::{self, File};
use std::time::Duration;

use crate::command_line::output_of;
use crate::key_commands::{Running, check, shell, start, wait_for_text};
use crate::passwords::enable_auth;
use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::{Mode, Network, Proxy};
use crate::support::wait::Wait;

fn txn(server: &Server, input: impl AsRef<[u8]>) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, input).unwrap();
    output_of(shell(server, "stele txn").stdin(File::open(&file).unwrap()))
}

fn grant(server: &Server, ttl_seconds: u32) -> String {
    let (code, text) = output_of(&mut shell(
        server,
        &format!("stele lease grant {ttl_seconds}"),
    ));
    assert_eq!(code, 0, "{text}");
    text.split(' ').nth(1).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_read_as_people_type_it() {
    let server = start().await;
    for (input, output) in [
        ("mod(\"a\") = \"0\"\r\n\r\nput a 1\r\n", "SUCCESS\n\nOK\n"),
        (
            " value( 'a' )!='1'\n \t\ndel a\n\nget a",
            "FAILURE\n\na\n1\n",
        ),
        (
            "mod_revision('a') = '2'\ncreate_revision('a') = '2'\n\n\n\n",
            "SUCCESS\n",
        ),
        ("lease(\"a\") = \"0\"\n\n\n\n\n\n", "SUCCESS\n"),
        (
            "\nput a -1\nget a --print-value-only",
            "SUCCESS\n\nOK\n\n-1\n",
        ),
        (
            "\nput \"\\x1b\" ''\nget \"\\033\"",
            "SUCCESS\n\nOK\n\n\\x1b\n\n",
        ),
        ("\nget '' --prefix --count-only", "SUCCESS\n\n2\n"),
    ] {
        let input = format!("{input}\n\n\n");
        assert_eq!(txn(&server, &input), (0, output.to_owned()), "{input}");
    }
    assert!(txn(&server, "\n\nput a 1\n\n").1.contains("never run"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unclear_transaction_is_not_sent() {
    let server = start().await;
    for (input, error) in [
        ("", "stdin is empty"),
        ("\nput a cut", "ends too early"),
        ("\nput a 1\n", "ends too early"),
        ("\nput a 1\n\n ", "ends too early"),
        ("put a 1", "line 1: requests must follow an empty line"),
        ("\nmod('a') = '1'", "line 2: compares must come before"),
        ("\nput a 1\n\n\nput b 1", "line 5: the third empty line"),
        ("\u{feff}mod('a') = '0'\n\nput a 1\n\n\n", "line 1: "),
        ("mod(a) = 1", "line 1: expected one compare"),
        ("m('a') = '0' && m('b') = '1'", "expected one compare"),
        ("mod('a') >= '1'", "unknown operator \">=\""),
        ("mod('a') = ''", "not a revision"),
        ("rev\x1b('a') = '1'", "unknown compare target"),
        ("lease('a') = '7587899946894138885'", "not a lease ID"),
        ("\nput a 1\nset b 1", "line 3: unknown request \"set\""),
        ("\nput a", "put needs a key and a value"),
        ("\nput a two words", "quote a key or value"),
        ("\nput a 1 --if-mod-revision 5", "unexpected argument"),
        ("\nput a --help", "unexpected argument"),
        ("\nput a \"b", "must be closed"),
        ("\nput 'a'b", "a whole word"),
        ("\ndel dir/'a b'", "a whole word"),
        ("\ndel dir/\"a b\"", "a whole word"),
        ("\nput a “b”", "not a plain quote"),
        ("\ndel a\u{a0}--prefix", "not a plain quote or space"),
        ("\nput a \"C:\\dir\"", "invalid escape"),
        ("\rput a 1\r", "LF or CRLF"),
    ] {
        let (code, text) = txn(&server, input);
        assert!(code == 3 && text.contains(error), "{input}: {text}");
        assert!(!text.contains('\x1b'), "{text}");
    }
    assert!(txn(&server, b"\xff\xfe\n\0").1.contains("must be UTF-8"));
    let ctrl_d = r#"printf '\nput a 1\n\004' | script -qec '"$STELE" txn -i' /dev/null"#;
    let (code, text) = output_of(&mut shell(&server, ctrl_d));
    assert!(code == 3 && text.contains("canceled"), "{text}");
    check(&server, &[("stele get '' --prefix", 0, "")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_lost_reply_is_not_repeated() {
    let mut command = Command::new(Program::Stele.path());
    let script = r#"export ETCDCTL_ENDPOINTS="$ETCDCTL_ENDPOINTS,$ETCDCTL_ENDPOINTS"
        "$0" fault add lose-reply --method Txn --count 1
        printf '\nput a 1\n\n\n' | "$0" txn && exit 1
        "$0" get a -w fields"#;
    command.args(["dev", "--port", "0", "--", "sh", "-c", script]);
    let (code, text) = output_of(command.arg(Program::Stele.path()));
    assert!(code == 0 && text.contains("\"Version\" : 1\n"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_holds_keys_until_it_is_revoked() {
    let server = start().await;
    let id = grant(&server, 600);
    for (line, code, expected) in [
        ("stele put 'a\x1b' 1 --lease ID", 0, "OK"),
        ("stele lease timetolive ID --keys", 0, "keys([a\\x1b])\n"),
        (
            "echo \"lease('a\x1b') = 'ID'\n\n\n\" | stele txn",
            0,
            "SUCCESS",
        ),
        ("stele lease --dial-timeout 1m list", 0, "1 leases\nID\n"),
        ("stele lease keep-alive --once ID", 0, "with TTL(600)\n"),
        ("stele lease revoke ID", 0, "lease ID revoked\n"),
        ("stele get a --prefix --count-only", 0, "0\n"),
        ("stele lease revoke ID", 1, "lease not found"),
        ("stele lease keep-alive --once ID", 2, "lease not found"),
        ("stele lease keep-alive ID", 0, "ID expired or revoked."),
        ("stele lease grant 1m", 128, "without a unit"),
        ("stele lease revoke x", 128, "in hex"),
    ] {
        let (found, text) = output_of(&mut shell(&server, &line.replace("ID", &id)));
        assert_eq!(found, code, "{line}: {text}");
        assert!(
            text.contains(&expected.replace("ID", &id)),
            "{line}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_outlasts_a_restart_but_not_a_ttl_without_a_server() {
    let mut server = start().await;
    let output = tempfile::NamedTempFile::new().unwrap();
    let id = grant(&server, 15);
    let line = format!(r#""$STELE" lease keep-alive {id} 2>&1"#);
    let _renewing = Running::start(&server, &line, output.path());
    wait_for_text(output.path(), "keepalived").await;
    server.kill();
    wait_for_text(output.path(), "reconnecting").await;
    server.restart().await;
    wait_for_text(
        output.path(),
        &format!("reconnecting\nlease {id} keepalived"),
    )
    .await;
    server.kill();
    wait_for_text(output.path(), "expired or revoked").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_logs_in_when_authentication_is_enabled() {
    let server = Server::start(Settings::new(Program::Stele).argument("--bcrypt-cost=4")).await;
    let output = tempfile::NamedTempFile::new().unwrap();
    let id = grant(&server, 15);
    let line = format!(r#""$STELE" lease keep-alive {id} --user root:a 2>&1"#);
    let _renewing = Running::start(&server, &line, output.path());
    wait_for_text(output.path(), "keepalived").await;

    enable_auth(&server).await;
    let renewed = format!("user name is empty; reconnecting\nlease {id} keepalived");
    wait_for_text(output.path(), &renewed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_does_not_wait_for_a_frozen_member_or_for_its_reader() {
    let server = start().await;
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let frozen = frozen.local_addr().unwrap();
    let id = grant(&server, 9);
    // `yes` keeps the pipe full, until the reader has looked at the lease and exits.
    let line = format!(
        r#"{{ yes & ETCDCTL_ENDPOINTS={frozen},$ETCDCTL_ENDPOINTS stele lease keep-alive {id}; }} |
        {{ sleep 14; stele lease timetolive {id}; }}"#
    );
    let (_, text) = output_of(&mut shell(&server, &line));
    assert!(text.contains("remaining"), "{text}");
}

/// Runs `lease keep-alive`, and returns its second line. After the first, responses get the `mode`.
async fn second_line_of_keep_alive(ttl_seconds: u32, mode: Mode) -> String {
    const SERVER: usize = 0;
    const CLIENT: usize = 1;
    let server = start().await;
    let network = Network::new();
    let proxy = Proxy::start(&network, SERVER, &server.address()).unwrap();
    let url = proxy.url();
    let id = grant(&server, ttl_seconds);

    let output = tempfile::NamedTempFile::new().unwrap();
    let line = format!(r#"env ETCDCTL_ENDPOINTS={url} "$STELE" lease keep-alive {id} 2>&1"#);
    let renewing = Running::start(&server, &line, output.path());
    network.register(CLIENT, renewing.process_id());
    let first_line = wait_for_text(output.path(), &format!("TTL({ttl_seconds})\n")).await;

    network.set(SERVER, CLIENT, mode);
    let wait = Wait::until("the command has printed a second line").every_ms(50);
    loop {
        let text = fs::read_to_string(output.path()).unwrap();
        if let Some((second_line, _)) = text[first_line.len()..].split_once('\n') {
            return second_line.to_owned();
        }
        wait.again(text).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_accepts_an_answer_after_more_than_a_third_of_the_ttl() {
    let delay = Mode::Delay(Duration::from_millis(4_200));
    let line = second_line_of_keep_alive(12, delay).await;
    assert!(line.contains("keepalived"), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_leaves_a_silent_connection() {
    let line = second_line_of_keep_alive(21, Mode::Hold).await;
    assert!(line.contains("timed out; reconnecting"), "{line}");
}

/// The expected TTLs are etcd's (LEA-3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_minimum_ttl_counts_whole_heartbeats() {
    for (heartbeat, election, ttl) in [(1000, 5000, 7), (1000, 6900, 9), (100, 5000, 8)] {
        let settings = Settings::new(Program::Stele)
            .argument(&format!("--heartbeat-interval={heartbeat}"))
            .argument(&format!("--election-timeout={election}"));
        let server = Server::start(settings).await;
        let (_, text) = output_of(&mut shell(&server, "stele lease grant 1"));
        assert!(text.contains(&format!("TTL({ttl}s)")), "{text}");
    }
}
