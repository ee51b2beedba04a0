//! Generates and checks COMPAT.md. That page counts etcd's calls, flags, feature gates, endpoints
//! and metrics, and lists those that differ in stele.
//!
//! The names come from etcd's tables in `tests/data`, and deliberate differences from
//! `differences.tsv`. Support is detected on a running node, by making each call, requesting
//! each path and scraping the metrics. `make compat-page` regenerates the page.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use stele::internals::config::{self, Config};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::support::web::fetch;
use crate::target::Target;

const API: &str = include_str!("../data/api.tsv");
const FLAGS: &str = include_str!("../data/flags.tsv");
const ENDPOINTS: &str = include_str!("../data/endpoints.tsv");
const METRICS: &str = include_str!("../data/metrics.tsv");
const DIFFERENCES: &str = include_str!("../data/differences.tsv");

/// An unimplemented method is refused within this time.
const REFUSAL: Duration = Duration::from_secs(5);

const NOT_YET: &str = "**not yet**";

/// Headings for differences that do not belong to a single call, flag or other item.
const TOPICS: [&str; 8] = [
    "gRPC",
    "JSON gateway",
    "TLS",
    "Cluster",
    "Data",
    "Configuration",
    "Process",
    "Commands",
];

/// stele accepts all flags that etcd 3.7 has dropped, except this one.
const REFUSED: &str = "--discovery";

/// Prometheus adds these metrics when it scrapes a server. etcd itself does not export them.
const METRICS_OF_OTHERS: [&str; 1] = ["up"];

const HEAD: &str = "\
# Differences from etcd 3.7

This page lists all known differences. [Ten differences](docs/start/differences.md) has those that matter
most. If a call, flag, feature gate, endpoint or metric of etcd is not listed, stele has it, and the tests
against real etcd find no difference. A flag or gate marked **not yet** is accepted with a warning.

[docs/internals/behaviour.md](docs/internals/behaviour.md) has the text of statements such as `WAT-36`.

<!-- Written by `make compat-page`, from tests/data and from what a running server answers. -->
";

/// Compares COMPAT.md with the detected support. If `is_written` is true, rewrites the page
/// instead.
///
/// The page must count every item, and must list each one that differs or is unsupported.
pub(crate) async fn check(is_written: bool) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("COMPAT.md");
    let page = Page::find().await.render();
    if is_written {
        std::fs::write(&path, page).expect("COMPAT.md can be written");
        return;
    }
    let present = std::fs::read_to_string(&path).expect("COMPAT.md is there");
    let missing = Vec::from_iter(page.lines().filter(|line| !present.contains(line)));
    assert!(
        present == page,
        "COMPAT.md is outdated; `make compat-page` writes it. Lines that it lacks:\n{}",
        missing.join("\n")
    );
}

/// What stele does, and why.
type Difference = (&'static str, &'static str);

/// Everything that etcd has, including the items that are only counted.
struct Page {
    sections: Vec<Section>,
    differences: Differences,
}

struct Section {
    heading: &'static str,
    /// The title of the first column.
    column: &'static str,
    rows: Vec<Row>,
}

struct Row {
    name: String,
    is_there: bool,
    /// A difference from etcd that this test has detected. `differences.tsv` lists the others.
    difference: Option<Difference>,
}

impl Page {
    async fn find() -> Page {
        let needed = rows(ENDPOINTS)
            .map(|row| row[2])
            .filter(|flag| !flag.is_empty());
        let needed: BTreeSet<&str> = needed.collect();
        let mut server = Target::single(&Vec::from_iter(needed)).await;
        let (calls, endpoints) = (calls(server.channel()).await, endpoints(&server).await);
        let metrics = metrics(&server).await;
        server.stop(false).await.expect("a node stops");
        let mut page = Page {
            sections: vec![calls, flags_of_etcd(), gates(), endpoints, metrics],
            differences: Differences::read(),
        };
        for section in &mut page.sections {
            for row in &mut section.rows {
                // An item that stele omits on purpose is listed as a difference, not as "not yet".
                row.is_there |= page.differences.are_for_good(&row.name);
            }
        }
        page
    }

    fn render(&self) -> String {
        let mut text = String::from(HEAD);
        let rows = self.sections.iter().flat_map(|section| &section.rows);
        let names: BTreeSet<String> = rows.map(|row| row.name.clone()).collect();
        self.differences.assert_known(&names);
        text.push_str("\n| | same | differs | not yet |\n|---|---|---|---|\n");
        for section in &self.sections {
            let count = |is_counted: &dyn Fn(&Row) -> bool| {
                section.rows.iter().filter(|row| is_counted(row)).count()
            };
            let same = count(&|row| self.differences_of(row).is_empty());
            let not_yet = count(&|row| !row.is_there);
            let differs = section.rows.len() - same - not_yet;
            line(
                &mut text,
                &[
                    section.heading,
                    &same.to_string(),
                    &differs.to_string(),
                    &not_yet.to_string(),
                ],
            );
        }
        for section in &self.sections {
            table(&mut text, section.heading, section.column);
            for ((what, why), names) in self.grouped(section) {
                line(&mut text, &[&names.join(", "), what, why]);
            }
        }
        table(&mut text, "Everything else", "topic");
        for topic in TOPICS {
            for (what, why) in self.differences.of(topic) {
                line(&mut text, &[topic, what, why]);
            }
        }
        text
    }

    /// Each difference in the section, with the names of all items that share it.
    fn grouped(&self, section: &Section) -> Vec<(Difference, Vec<String>)> {
        let mut groups: Vec<(Difference, Vec<String>)> = Vec::new();
        for row in &section.rows {
            for difference in self.differences_of(row) {
                let name = format!("`{}`", row.name);
                match groups.iter_mut().find(|group| group.0 == difference) {
                    Some((_, names)) => names.push(name),
                    None => groups.push((difference, vec![name])),
                }
            }
        }
        groups
    }

    fn differences_of(&self, row: &Row) -> Vec<Difference> {
        let unsupported = (!row.is_there).then_some((NOT_YET, "not implemented"));
        let detected = unsupported.into_iter().chain(row.difference);
        detected.chain(self.differences.of(&row.name)).collect()
    }
}

fn table(text: &mut String, heading: &str, column: &str) {
    write!(text, "\n## {heading}\n\n").expect("a String takes any text");
    line(text, &[column, "in stele", "why"]);
    text.push_str("|---|---|---|\n");
}

fn line(text: &mut String, cells: &[&str]) {
    // Escape `|`, which would otherwise end the table cell.
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    writeln!(text, "| {} |", cells.join(" | ")).expect("a String takes any text");
}

/// The rows of a table, without its heading and `#` comments.
fn rows(table: &'static str) -> impl Iterator<Item = Vec<&'static str>> {
    let lines = table.lines().filter(|line| !line.starts_with('#'));
    lines.skip(1).map(|line| line.split('\t').collect())
}

/// Each row has the item, the difference and the reason.
struct Differences(Vec<[&'static str; 3]>);

impl Differences {
    fn read() -> Differences {
        let cells = |row: Vec<&'static str>| {
            <[&str; 3]>::try_from(row).unwrap_or_else(|row| panic!("not three cells: {row:?}"))
        };
        Differences(rows(DIFFERENCES).map(cells).collect())
    }

    fn of(&self, name: &str) -> impl Iterator<Item = Difference> {
        let rows = self.0.iter().filter(move |[item, ..]| is_named(item, name));
        rows.map(|[_, what, why]| (*what, *why))
    }

    fn are_for_good(&self, name: &str) -> bool {
        self.of(name)
            .any(|(what, _)| ["missing", "without effect"].contains(&what))
    }

    fn assert_known(&self, names: &BTreeSet<String>) {
        for [item, what, _] in &self.0 {
            let is_known = TOPICS.contains(item) || names.iter().any(|name| is_named(item, name));
            assert!(is_known, "differences.tsv: etcd has no {item} ({what})");
        }
    }
}

fn is_named(item: &str, name: &str) -> bool {
    match item.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == item,
    }
}

/// Detects which methods are implemented, by sending an empty message to each.
async fn calls(channel: Channel) -> Section {
    let mut rows_found = Vec::new();
    for row in rows(API).filter(|row| row[0] == "rpc") {
        let entry = |key: &str| {
            let mut entries = row[5]
                .split(" ; ")
                .filter_map(|entry| entry.split_once('='));
            entries
                .find(|entry| entry.0 == key)
                .map_or("", |entry| entry.1)
        };
        let has_stream = entry("client_streaming") == "yes" || entry("server_streaming") == "yes";
        let (_, name) = row[1].split_once('.').expect("a service is in a package");
        rows_found.push(Row {
            name: name.to_owned(),
            is_there: is_implemented(&channel, row[1], has_stream).await,
            difference: None,
        });
    }
    Section {
        heading: "Calls",
        column: "call",
        rows: rows_found,
    }
}

async fn is_implemented(channel: &Channel, method: &str, has_stream: bool) -> bool {
    let path = format!("/{method}").parse().expect("a method makes a path");
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("the node is connected");
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let call = async {
        if has_stream {
            // Wait only for the response headers, since a stream may never end.
            let requests = Request::new(tokio_stream::once(()));
            client.streaming(requests, path, codec).await.err()
        } else {
            client.unary(Request::new(()), path, codec).await.err()
        }
    };
    // An unimplemented method fails at once, so a call that waits is implemented.
    match timeout(REFUSAL, call).await {
        Ok(Some(status)) => status.code() != Code::Unimplemented,
        Ok(None) | Err(_) => true,
    }
}

fn flags_of_etcd() -> Section {
    let idle: Vec<_> = config::without_effect().collect();
    let rows = rows(FLAGS).map(|row| {
        let (name, versions) = (row[0].trim_start_matches('-'), row[6]);
        let idle = idle.iter().find(|idle| idle.flag == name);
        let is_dropped = !versions.contains("3.7") || versions.contains("gone in 3.7");
        let difference = if is_dropped && row[0] != REFUSED {
            Some((
                "still accepted, unlike in etcd 3.7",
                "command lines for older releases keep working",
            ))
        } else {
            let for_good = idle.filter(|idle| idle.is_for_good);
            for_good.map(|idle| ("accepted without effect", idle.reason))
        };
        Row {
            name: row[0].to_owned(),
            is_there: idle.is_none_or(|idle| idle.is_for_good),
            difference,
        }
    });
    Section {
        heading: "Flags",
        column: "flag",
        rows: rows.collect(),
    }
}

/// Detects which feature gates have an effect, by switching each one. For a gate without effect,
/// the configuration contains a notice.
fn gates() -> Section {
    let rows = config_of(&[]).features.into_iter().map(|feature| {
        let switch = format!("--feature-gates={}={}", feature.name, !feature.is_on);
        let notices = config_of(&[&switch]).notices;
        let is_idle = |notice: &String| {
            notice.contains("gates accepted without effect") && notice.contains(feature.name)
        };
        Row {
            name: feature.name.to_owned(),
            is_there: !notices.iter().any(is_idle),
            difference: None,
        }
    });
    Section {
        heading: "Feature gates",
        column: "gate",
        rows: rows.collect(),
    }
}

fn config_of(flags: &[&str]) -> Config {
    let flags = flags.iter().map(|flag| (*flag).to_owned());
    match config::read(flags, []) {
        Ok(config::Action::Serve(config)) => *config,
        other => panic!("these flags ask for something else: {other:?}"),
    }
}

async fn endpoints(server: &Target) -> Section {
    let mut found = Vec::new();
    for row in rows(ENDPOINTS) {
        let (status, _) = fetch(&server.address(), row[0], row[1]).await.unwrap();
        found.push(Row {
            name: row[1].to_owned(),
            is_there: ![404, 405, 501].contains(&status),
            difference: None,
        });
    }
    Section {
        heading: "Endpoints",
        column: "path",
        rows: found,
    }
}

async fn metrics(server: &Target) -> Section {
    let (_, scrape) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
    let typed = scrape
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "));
    let typed = typed.filter_map(|line| line.split(' ').next());
    let mut names: BTreeSet<String> = typed.map(str::to_owned).collect();
    // Add the registered names, because a scrape omits metrics that have no samples yet.
    names.extend(stele::internals::metrics::names().map(str::to_owned));
    let rows = rows(METRICS).filter(|row| !METRICS_OF_OTHERS.contains(&row[1]));
    let rows = rows.map(|row| Row {
        name: row[1].to_owned(),
        is_there: names.contains(row[1]),
        difference: None,
    });
    Section {
        heading: "Metrics",
        column: "metric",
        rows: rows.collect(),
    }
}
