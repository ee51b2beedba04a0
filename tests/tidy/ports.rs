//! Checks that no file and no page publishes a container's port beyond loopback. Without a host
//! address, Docker publishes a port on all addresses, and the store has no login by default.

use std::fs;
use std::path::Path;

use crate::citations::{entries, texts};

/// How a published port may begin, in a command or in Compose's short form.
const LOOPBACK: &[&str] = &[
    "127.0.0.1:",
    "[::1]:",
    "${STELE_PUBLISH_ADDRESS:-127.0.0.1}:",
];

/// The extensions of files that may be or contain a Compose file.
const WITH_COMPOSE: &[&str] = &["md", "sh", "yaml", "yml"];

#[test]
fn ports_are_published_on_loopback() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = texts();
    paths.extend([root.join("compose.yaml"), root.join("Makefile")]);
    paths.extend(entries(&root.join(".github/workflows")));

    let mut wrong = Vec::new();
    let mut checked = 0;
    for path in paths.iter().filter(|path| !path.ends_with(file!())) {
        let bytes = fs::read(path).expect("a file of the project can be read");
        let text = String::from_utf8_lossy(&bytes);
        let mut ports = in_commands(&text);
        let extension = path.extension().unwrap_or_default();
        if WITH_COMPOSE.iter().any(|it| extension == *it) {
            ports.extend(in_compose(&text));
        }
        checked += ports.len();
        for port in ports.iter().filter(|port| !port.is_on_loopback()) {
            wrong.push(format!("{}:{}: {}", path.display(), port.line, port.text));
        }
    }
    assert!(checked > 20, "the published ports were not found");
    assert!(
        wrong.is_empty(),
        "publish these ports on 127.0.0.1:\n{}",
        wrong.join("\n")
    );
}

/// The libraries publish on all addresses by default. `make docker-test` checks the effect.
#[test]
fn each_sample_of_testcontainers_names_loopback() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker/testcontainers");
    let mut samples = texts();
    samples.retain(|path| {
        let name = path.file_stem().unwrap_or_default();
        path.starts_with(&folder) && name.eq_ignore_ascii_case("main")
    });
    assert!(!samples.is_empty(), "the samples were not found");
    for path in samples {
        let text = fs::read_to_string(&path).expect("a sample is text");
        assert!(text.contains("\"127.0.0.1"), "{}", path.display());
    }
}

#[test]
fn an_open_port_is_found_in_each_syntax() {
    for text in [
        "ports:\n  - 2379:2379",
        "ports:\n- '2379'",
        "ports: # Clients.\n  - 127.0.0.1:1:1\n\n  # Peers.\n  - \"0.0.0.0:2380:2380\"",
        "ports: [\"127.0.0.1:1:1\", \"[::]:2379:2379\"]",
        "ports: [\n  \"127.0.0.1:1:1\",\n  2379,\n]",
        "ports: [\"${STELE_PUBLISH_ADDRESS:-0.0.0.0}:2379:2379\"]",
        "ports: &shared\n  - 2379:2379",
        "ports: *shared",
        "db: {image: stele, ports: [2379]}",
        "ports:\n  - target: 1\n    host_ip: 127.0.0.1\n  - published: 2379\n    target: 2379",
        "ports:\n  - target: 2379\n    host_ip: 0.0.0.0 # host_ip: 127.0.0.1",
        "ports: [{target: 1, host_ip: 127.0.0.1}, {target: 2379}]",
        "docker run -p 2379:2379 stele",
        "docker run -p 2379 stele",
        "docker run -dp2379:2379 stele",
        "docker create --rm \\\n    -p \"$port:2379\" stele",
        "docker run --publish 2379:2379 stele",
        "start --publish=:2379:2379 stele",
        "docker run -P stele",
        "`podman run -itP stele`",
        "docker run --publish-all stele",
        "Add `-p 2379:2379`.",
    ] {
        assert_eq!(count_open(text), 1, "{text}");
    }
}

#[test]
fn loopback_and_other_uses_of_the_words_pass() {
    for text in [
        "ports:\n  - \"127.0.0.1:2379:2379\"\nvolumes:\n  - data:/data",
        "ports: [\"[::1]:2379:2379\", \"${STELE_PUBLISH_ADDRESS:-127.0.0.1}:1:1\"]",
        "ports:\n  - target: 2379\n    host_ip: \"127.0.0.1\"",
        "ports:\n  - name: client\n    containerPort: 2379\n  - {port: 2380, protocol: TCP}",
        "It has two ports: one for clients.",
        "docker run -p 127.0.0.1::2379 --publish=127.0.0.1:1:1 stele mkdir -p /data",
        "docker compose -p \"$project\" run app && cp -P a b",
        "go build -p 4",
    ] {
        assert_eq!(count_open(text), 0, "{text}");
    }
}

fn count_open(text: &str) -> usize {
    let ports = in_commands(text).into_iter().chain(in_compose(text));
    ports.filter(|port| !port.is_on_loopback()).count()
}

/// An option's value, or an entry of Compose's `ports` in one line.
struct Published {
    line: usize,
    text: String,
}

impl Published {
    fn is_on_loopback(&self) -> bool {
        let text = self.text.replace(['"', '\''], "");
        LOOPBACK.iter().any(|address| text.starts_with(address))
            || text.contains("host_ip: 127.0.0.1")
    }
}

/// Finds the options `-p`, `-P`, `--publish` and `--publish-all`.
fn in_commands(text: &str) -> Vec<Published> {
    let mut ports = Vec::new();
    let mut names_engine = false;
    let mut is_run = false;
    for (index, line) in text.lines().enumerate() {
        let words = line.split([' ', '`', '(', '"', '\'', '=']);
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        for (at, word) in words.iter().enumerate() {
            match *word {
                "docker" | "podman" | "nerdctl" => names_engine = true,
                "run" | "create" => is_run = names_engine,
                "&&" | "||" | "|" => (names_engine, is_run) = (false, false),
                _ => {}
            }
            let next = words.get(at + 1).copied().unwrap_or_default();
            if let Some(value) = published_by(word, next, is_run) {
                ports.push(Published {
                    line: index + 1,
                    text: value.to_owned(),
                });
            }
        }
        if !line.ends_with('\\') {
            (names_engine, is_run) = (false, false);
        }
    }
    ports
}

/// Many programs have `-p` and `-P`. Outside of `docker run`, only a value like `1:2` counts.
fn published_by<'a>(word: &'a str, next: &'a str, is_run: bool) -> Option<&'a str> {
    match word {
        "--publish" => return Some(next),
        "--publish-all" => return Some(word),
        _ => {}
    }

    // Switches without a value may come first, as in `-itp`.
    let option = word.strip_prefix('-')?.trim_start_matches(['d', 'i', 't']);
    if is_run && option.starts_with('P') {
        return Some(word);
    }
    let value = match option.strip_prefix('p')? {
        "" => next,
        attached => attached,
    };
    let is_numeric = value.starts_with(|it: char| it.is_ascii_digit());
    let is_port = if is_run {
        is_numeric || value.starts_with(['$', '[', ':'])
    } else {
        is_numeric && value.contains(':')
    };
    is_port.then_some(value)
}

/// Finds the entries of each `ports`, except those of Kubernetes' objects.
fn in_compose(text: &str) -> Vec<Published> {
    let lines = Vec::from_iter(text.lines().map(without_comment));
    let mut ports = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let Some((before, value)) = line.split_once("ports:") else {
            continue;
        };
        if before.ends_with(char::is_alphanumeric) {
            continue;
        }

        let value = value.trim();
        let below = &lines[index + 1..];
        let entries = if value.starts_with('*') {
            // An alias hides its ports, so it never passes.
            vec![value.to_owned()]
        } else if let Some((_, list)) = value.split_once('[') {
            entries_in_brackets(&format!("{list} {}", below.join(" ")))
        } else {
            entries_with_dashes(below, before.len())
        };
        for text in entries {
            if !text.trim().is_empty() && !text.to_lowercase().contains("port: ") {
                ports.push(Published {
                    line: index + 1,
                    text: text.trim().to_owned(),
                });
            }
        }
    }
    ports
}

fn without_comment(line: &str) -> &str {
    line.split_once("# ").map_or(line, |(code, _)| code)
}

/// Splits a YAML list. `text` begins after its opening bracket.
fn entries_in_brackets(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        match character {
            ',' | ']' if depth == 0 => {
                entries.push(text[start..at].to_owned());
                if character == ']' {
                    break;
                }
                start = at + 1;
            }
            '[' | '{' => depth += 1,
            ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    entries
}

/// Splits the YAML list at the start of `lines`, whose key is in that column.
fn entries_with_dashes(lines: &[&str], key_column: usize) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for line in lines.iter().filter(|line| !line.trim().is_empty()) {
        let content = line.trim_start();
        let column = line.len() - content.len();
        match (content.strip_prefix("- "), entries.last_mut()) {
            (Some(entry), _) if column >= key_column => entries.push(entry.to_owned()),
            (None, Some(entry)) if column > key_column => entry.push_str(line),
            _ => break,
        }
    }
    entries
}
