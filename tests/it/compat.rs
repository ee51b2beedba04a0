//! Generates and checks COMPAT.md. That page lists each call, flag, feature gate, endpoint and
//! metric of etcd, and what stele does with it.
//!
//! The names come from etcd's tables in `tests/data`, and deliberate differences from
//! `differences.tsv`. Support is detected on a running node, by making each call, requesting
//! each path and scraping the metrics. `make compat-page` regenerates the page.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use stele::config::{self, Config};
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
const TOPICS: [&str; 4] = ["gRPC", "JSON gateway", "TLS", "Process"];

/// stele accepts all flags that etcd 3.7 has dropped, except this one.
const REFUSED: &str = "--discovery";

/// Prometheus adds these metrics when it scrapes a server. etcd itself does not export them.
const METRICS_OF_OTHERS: [&str; 1] = ["up"];

const HEAD: &str = "\
# Compatibility with etcd 3.7

[Ten differences](docs/start/differences.md) has those that matter most. This page lists each call, flag,
feature gate, endpoint and metric of etcd, and what stele does with it:

- **same**: the tests against real etcd find no difference;
- **differs**: stele differs on purpose, for the reason in parentheses;
- **not yet**: a call returns `Unimplemented`, and a path returns 404 or 501. A flag is accepted with a warning.

[docs/reference/behaviour.md](docs/reference/behaviour.md) has the text of statements such as `WAT-36`.

<!-- Written by `make compat-page`, from tests/data and from what a running server answers. -->
";

/// Compares COMPAT.md with the detected support. If `is_written` is true, rewrites the page
/// instead.
///
/// The page must list every item, and must mark each unsupported item as "not yet". If the page
/// marks a supported item as "not yet", the test only prints a reminder.
pub(crate) async fn check(is_written: bool) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("COMPAT.md");
    let page = Page::find().await;
    if is_written {
        std::fs::write(&path, page.render()).expect("COMPAT.md can be written");
        return;
    }
    let present = std::fs::read_to_string(&path).expect("COMPAT.md is there");
    let (mut wrong, mut late) = (Vec::new(), Vec::new());
    for row in page.sections.iter().flat_map(|section| &section.rows) {
        let start = format!("| `{}` |", row.name);
        let line = present.lines().find(|line| line.starts_with(&start));
        let is_promised = line.map(|line| !line.contains(NOT_YET));
        match (is_promised, row.is_there) {
            (None, _) => wrong.push(format!("{} is not on the page", row.name)),
            (Some(true), false) => wrong.push(format!("{} is not there", row.name)),
            (Some(false), true) => late.push(row.name.as_str()),
            _ => {}
        }
    }
    println!("COMPAT.md says \"not yet\" of what is there: {late:?}");
    assert!(
        wrong.is_empty(),
        "COMPAT.md is wrong; `make compat-page` writes it:\n{}",
        wrong.join("\n")
    );
}

/// The page's sections. Each row has a name, a remark and a state.
struct Page {
    sections: Vec<Section>,
    differences: Differences,
}

struct Section {
    heading: &'static str,
    /// The titles of the first two columns.
    columns: [&'static str; 2],
    rows: Vec<Row>,
}

struct Row {
    name: String,
    remark: String,
    is_there: bool,
    /// A difference from etcd that this test has detected. `differences.tsv` lists the others.
    difference: Option<String>,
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
            let count = |state: &str| {
                let states = section.rows.iter().map(|row| self.state(row));
                states.filter(|text| text.starts_with(state)).count()
            };
            let (same, differs, not_yet) = (count("same"), count("**differs"), count(NOT_YET));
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
            let [name, remark] = section.columns;
            write!(text, "\n## {}\n\n", section.heading).expect("a String takes any text");
            line(&mut text, &[name, remark, "stele"]);
            text.push_str("|---|---|---|\n");
            for row in &section.rows {
                line(
                    &mut text,
                    &[&format!("`{}`", row.name), &row.remark, &self.state(row)],
                );
            }
        }
        text.push_str("\n## Everything else\n\n| | stele | why |\n|---|---|---|\n");
        for topic in TOPICS {
            for (what, why) in self.differences.of(topic) {
                line(&mut text, &[topic, what, why]);
            }
        }
        text
    }

    fn state(&self, row: &Row) -> String {
        let written = self.differences.of(&row.name);
        let written = written.map(|(what, why)| format!("{what} ({why})"));
        let differences: Vec<String> = row.difference.iter().cloned().chain(written).collect();
        match (row.is_there, differences.is_empty()) {
            (true, true) => "same".to_owned(),
            (true, false) => format!("**differs**: {}", differences.join("; ")),
            (false, true) => NOT_YET.to_owned(),
            (false, false) => format!("{NOT_YET}; then: {}", differences.join("; ")),
        }
    }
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

    fn of(&self, name: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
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
    let mut fields: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in rows(API).filter(|row| row[0] == "field") {
        if let Some((message, field)) = row[1].rsplit_once('.') {
            fields
                .entry(message)
                .or_default()
                .push(format!("`{field}`"));
        }
    }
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
        let fields = fields.get(entry("request")).map(|fields| fields.join(" "));
        let (_, name) = row[1].split_once('.').expect("a service is in a package");
        rows_found.push(Row {
            name: name.to_owned(),
            remark: fields.unwrap_or_default(),
            is_there: is_implemented(&channel, row[1], has_stream).await,
            difference: None,
        });
    }
    Section {
        heading: "Calls",
        columns: ["call", "fields of the request"],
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
        let (name, default, versions) = (row[0].trim_start_matches('-'), row[4], row[6]);
        let idle = idle.iter().find(|idle| idle.flag == name);
        let is_dropped = !versions.contains("3.7") || versions.contains("gone in 3.7");
        let difference = if is_dropped && row[0] != REFUSED {
            Some("still accepted (etcd 3.7 does not start with it)".to_owned())
        } else {
            let for_good = idle.filter(|idle| idle.is_for_good);
            for_good.map(|idle| format!("accepted without effect ({})", idle.reason))
        };
        Row {
            name: row[0].to_owned(),
            remark: default.to_owned(),
            is_there: idle.is_none_or(|idle| idle.is_for_good),
            difference,
        }
    });
    Section {
        heading: "Flags",
        columns: ["flag", "default"],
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
            remark: feature.stage.to_lowercase(),
            is_there: !notices.iter().any(is_idle),
            difference: None,
        }
    });
    Section {
        heading: "Feature gates",
        columns: ["gate", "stage"],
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
        let needs = match row[2] {
            "" => String::new(),
            flag => format!(" with `{flag}`"),
        };
        found.push(Row {
            name: row[1].to_owned(),
            remark: format!("{}{needs}", row[0]),
            is_there: ![404, 405, 501].contains(&status),
            difference: None,
        });
    }
    Section {
        heading: "Endpoints",
        columns: ["path", "method"],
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
    names.extend(stele::metrics::names().map(str::to_owned));
    let rows = rows(METRICS).filter(|row| !METRICS_OF_OTHERS.contains(&row[1]));
    let rows = rows.map(|row| Row {
        name: row[1].to_owned(),
        remark: row[2].to_owned(),
        is_there: names.contains(row[1]),
        difference: None,
    });
    Section {
        heading: "Metrics",
        columns: ["metric", "type"],
        rows: rows.collect(),
    }
}
