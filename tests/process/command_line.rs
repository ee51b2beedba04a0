//! Tests the command line: help, versions, manual pages and error messages.

use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};

/// Runs a command. Returns its exit code, and its stdout followed by its stderr.
pub fn output_of(command: &mut Command) -> (i32, String) {
    let output = command.output().expect("the program starts");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().expect("no signal"), text)
}

fn stele(line: &str) -> (i32, String) {
    output_of(Command::new(Program::Stele.path()).args(line.split(' ')))
}

const COMMANDS: [&str; 28] = [
    "put",
    "get",
    "del",
    "txn",
    "watch",
    "lease",
    "lease grant",
    "lease keep-alive",
    "history",
    "status",
    "dev",
    "snapshot",
    "snapshot save",
    "snapshot status",
    "snapshot restore",
    "hashkv",
    "inspect",
    "restore-range",
    "top",
    "quota",
    "quota set",
    "quota list",
    "quota remove",
    "check move",
    "defrag",
    "completion",
    "man",
    "version",
];

#[test]
fn the_short_help_stops_after_the_commands() {
    let (code, short) = stele("-h");
    assert!(code == 0 && short.contains("\n  watch "), "{short}");
    assert!(
        short.contains("stele --help") && !short.contains("--data-dir"),
        "{short}"
    );
    assert!(stele("--help").1.contains("--data-dir"));
}

#[test]
fn every_command_has_help_and_a_manual_page() {
    let (code, overview) = stele("--help");
    assert_eq!(code, 0);
    for line in ["help", "help serve", "serve -h"] {
        assert_eq!(stele(line), (0, overview.clone()), "{line}");
    }
    let pages = tempfile::tempdir().unwrap();
    let written = stele(&format!("man --out-dir {}", pages.path().display()));
    assert_eq!(written, (0, String::new()));
    for command in COMMANDS {
        let first = command.split(' ').next().unwrap();
        assert!(overview.contains(&format!("\n  {first} ")), "{command}");
        let (code, help) = stele(&format!("help {command}"));
        assert!(
            code == 0 && help.contains(&format!(" {command} ")),
            "{help}"
        );
        assert!(!help.contains("FILES"), "{help}");
        let page = format!("stele-{}.1", command.replace(' ', "-"));
        assert!(pages.path().join(&page).exists(), "{page}");
    }
    assert_eq!(stele("snapshot help save"), stele("help snapshot save"));
}

#[test]
fn help_shows_no_password_from_the_environment() {
    for command in COMMANDS.iter().chain(&["check cluster", "healthcheck"]) {
        let mut help = Command::new(Program::Stele.path());
        help.args(command.split(' ')).arg("--help");
        help.env("ETCDCTL_USER", "root:hunter2");
        help.env("ETCDCTL_PASSWORD", "hunter2");
        let (code, text) = output_of(&mut help);
        assert!(code == 0 && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn both_versions_are_printed() {
    for line in ["version", "--version"] {
        let text = stele(line).1.to_lowercase();
        assert!(
            text.contains(stele::internals::node::SERVER_VERSION),
            "{text}"
        );
        let own = format!("\nstele version: {}\n", env!("CARGO_PKG_VERSION"));
        assert!(text.ends_with(&own), "{text}");
    }
}

#[test]
fn mistyped_flags_get_a_suggestion() {
    for line in ["--data-dri x", "defrag --data-dri x"] {
        let (code, text) = stele(line);
        let hint = text.split("Usage").next().unwrap();
        assert!(code != 0 && hint.contains("--data-dir"), "{text}");
    }
}

#[test]
fn options_of_other_commands_name_the_way_to_them() {
    for (line, advice) in [
        ("put a b --ttl 5", "`stele lease grant SECONDS`"),
        ("dev --data-dir x", "--server-option"),
        ("dev --quota-backend-bytes=1", "--server-option"),
    ] {
        let (code, text) = stele(line);
        assert!(code == 1 && text.contains(advice), "{line}: {text}");
        assert!(!text.contains("use '-- "), "{line}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_on_a_plain_port_says_that_it_has_no_tls() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let (code, text) = stele(&format!("get a --endpoints https://{}", server.address()));
    assert!(code != 0 && text.contains("this port has no TLS"), "{text}");
}

#[test]
fn mistyped_commands_get_a_suggestion() {
    for (line, advice) in [
        ("gte a", "`stele get`?"),
        ("GET a", "`stele get`?"),
        ("--endpoints a:1 gte a", "`stele get`?"),
        ("set a b", "`stele put`?"),
        ("start", "`stele serve`?"),
        ("lease grnat 5", "`stele lease grant`?"),
        ("help lease grnat", "`stele lease grant`?"),
        ("lease xyz", "`stele lease --help` lists"),
        ("\x1b[J", r#""\u{1b}[J"; `stele --help` lists"#),
    ] {
        let (code, text) = stele(line);
        assert!(text.starts_with("Error: unknown command \""), "{text}");
        assert!(code == 1 && text.contains(advice), "{line}: {text}");
    }
    assert_eq!(stele("-w json t --help"), stele("top --help"));
}

#[test]
fn under_the_name_etcd_a_word_is_an_invalid_flag() {
    let mut command = Command::new(Program::Stele.path());
    let (code, text) = output_of(command.arg0("etcd").arg("start"));
    assert!(code == 1 && text.contains("is not a valid flag"), "{text}");
}

#[test]
fn etcds_proxies_get_a_one_line_answer() {
    for name in ["grpc-proxy", "gateway"] {
        let (code, text) = stele(&format!("{name} start --endpoints=a:1"));
        assert_eq!((code, text.lines().count()), (1, 1), "{text}");
        assert!(text.starts_with(&format!("stele has no {name}")), "{text}");
    }
}

#[test]
fn other_commands_of_etcdctl_get_a_one_line_answer() {
    for (line, name) in [
        ("member list", "member"),
        ("endpoint health", "endpoint"),
        ("--endpoints a:1 user list", "user"),
    ] {
        let (code, text) = stele(line);
        assert_eq!((code, text.lines().count()), (1, 1), "{text}");
        assert!(text.contains(&format!("`etcdctl {name}`")), "{text}");
    }
}

#[test]
fn errors_are_plain_text_on_a_terminal_and_json_elsewhere() {
    // script(1) runs the command on a pseudo-terminal.
    let mut script = Command::new("script");
    script.args(["-qec", r#""$STELE" --log-level=loud"#, "/dev/null"]);
    let (code, text) = output_of(script.env("STELE", Program::Stele.path()));
    assert_eq!(code, 1);
    let plain = "stele: cannot start\r\n  error: --log-level is \"loud\"";
    assert!(text.contains(plain), "{text}");
    let (_, text) = stele("--log-level=loud");
    assert!(text.starts_with(r#"{"level":"fatal""#), "{text}");
}

#[test]
fn a_working_directory_that_cannot_be_entered_is_named() {
    let dir = tempfile::tempdir().unwrap();
    // Root ignores a directory's mode unless it gives up its capabilities.
    let script = r#"[ "$(id -u)" != 0 ] || set -- setpriv --bounding-set=-all --inh-caps=-all "$@"
        chmod 600 . && exec "$@""#;
    let mut command = Command::new("sh");
    command.current_dir(&dir).args(["-c", script, "sh"]);
    command.arg(Program::Stele.path()).args([
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:0",
        "--listen-peer-urls=http://127.0.0.1:0",
    ]);
    let (code, text) = output_of(&mut command);
    let path = dir.path().canonicalize().unwrap();
    let advice = format!("may not enter {},", path.display());
    assert!(code == 1 && text.contains(&advice), "{text}");
}
