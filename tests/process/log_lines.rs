//! Tests the lines that `docs/reference/log.md` guarantees, on stele and on real etcd.
//!
//! The page's table is the list. Each row must occur in a log, with its level and fields, and a test
//! can wait only for a line that has a row.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::ports::free_port;
use crate::support::process::{Membership, Program, Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::Wait;

const PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/log.md");

static PAGE: LazyLock<String> = LazyLock::new(|| fs::read_to_string(PAGE_PATH).unwrap());

const READY: &str = "ready to serve client requests";
const STATUS: &str = "grpc service status changed";
const INSECURE: &str = "serving client traffic insecurely; this is strongly discouraged!";
const SECURE: &str = "serving client traffic securely";
const CONNECTED: &str = "established TCP streaming connection with remote peer";
const MISMATCH: &str = "request sent was ignored due to cluster ID mismatch";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stele_writes_the_guaranteed_lines() {
    provoke_all(Program::Stele).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make compat"]
async fn etcd_writes_the_guaranteed_lines() {
    provoke_all(Program::Etcd).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make compat"]
async fn stele_and_etcd_report_each_others_cluster() {
    let programs = [Program::Stele, Program::Etcd];
    meet_another_cluster(&mut GuaranteedLines::from_page(), programs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_cluster_of_its_own_names_the_way_out() {
    let programs = [Program::Stele; 2];
    let [server, _peer] = meet_another_cluster(&mut GuaranteedLines::from_page(), programs).await;

    let wait = Wait::until("the member gives its advice");
    let advice = "move its data directory away, and start it with --initial-cluster-state auto";
    while !server.log_tail().contains(advice) {
        wait.again(server.log_tail()).await;
    }
}

async fn provoke_all(program: Program) {
    let mut lines = GuaranteedLines::from_page();
    serve_without_tls(&mut lines, program).await;
    serve_on_two_tls_ports(&mut lines, program).await;
    connect_two_members(&mut lines, program).await;
    meet_another_cluster(&mut lines, [program; 2]).await;

    for message in lines.rows.keys() {
        assert!(lines.seen.contains(message), "no test causes {message:?}");
    }
}

async fn serve_without_tls(lines: &mut GuaranteedLines, program: Program) {
    let mut server = Server::create(settings(program));
    server.spawn();

    // Like a harness, call once and without a retry.
    lines.wait(&server, READY, json!({})).await;
    server.client().call(get_request("a")).await.unwrap();

    let status = json!({"service": "", "status": "SERVING"});
    lines.wait(&server, STATUS, status).await;
    let port = json!({"traffic": "grpc+http", "address": server.address()});
    lines.wait(&server, INSECURE, port).await;
    assert_absent(&server, &[SECURE]);
}

async fn serve_on_two_tls_ports(lines: &mut GuaranteedLines, program: Program) {
    let http_port = free_port();
    let http_address = format!("127.0.0.1:{http_port}");
    let flag = format!("--listen-client-http-urls=https://{http_address}");
    let server = Server::start(settings(program).tls().argument(&flag)).await;

    for (traffic, address) in [("grpc", server.address()), ("http", http_address)] {
        let port = json!({"traffic": traffic, "address": address});
        lines.wait(&server, SECURE, port).await;
    }
    assert_absent(&server, &[INSECURE]);
}

async fn connect_two_members(lines: &mut GuaranteedLines, program: Program) {
    let cluster = Cluster::start(&[program; 2], settings(program)).await;
    for server in &cluster.servers {
        lines.wait(server, CONNECTED, json!({})).await;
        assert_absent(server, &[MISMATCH]);
    }
}

/// Two members list each other, but have different tokens. Neither of them gets a quorum.
async fn meet_another_cluster(lines: &mut GuaranteedLines, programs: [Program; 2]) -> [Server; 2] {
    let mut servers = programs.map(|program| Server::create(settings(program)));
    let peers = format!("m0={},m1={}", servers[0].peer_url(), servers[1].peer_url());
    for (number, server) in servers.iter_mut().enumerate() {
        server.settings_mut().membership = Some(Membership {
            name: format!("m{number}"),
            advertised_peer_url: server.peer_url(),
            initial_cluster: peers.clone(),
            is_new_cluster: true,
        });
        let token = format!("--initial-cluster-token=token{number}");
        server.settings_mut().arguments.push(token);
        server.spawn();
    }

    let first = lines.wait(&servers[0], MISMATCH, json!({})).await;
    let own_id = &first["local-member-cluster-id"];
    let other_id = &first["remote-peer-cluster-id"];
    assert_ne!(own_id, other_id);
    let mirrored = json!({"local-member-cluster-id": other_id, "remote-peer-cluster-id": own_id});
    lines.wait(&servers[1], MISMATCH, mirrored).await;

    for server in &servers {
        assert_absent(server, &[READY, STATUS, INSECURE, CONNECTED]);
    }
    servers
}

fn settings(program: Program) -> Settings {
    Settings::new(program).log_level("info")
}

fn assert_absent(server: &Server, messages: &[&str]) {
    let log = fs::read_to_string(server.log_path()).unwrap();
    for message in messages {
        assert!(!log.contains(message), "{message:?} is in\n{log}");
    }
}

/// The table of the page, by message, and the messages that have occurred.
struct GuaranteedLines {
    rows: BTreeMap<&'static str, PageRow>,
    seen: BTreeSet<&'static str>,
}

struct PageRow {
    level: &'static str,
    fields: Vec<&'static str>,
}

impl GuaranteedLines {
    fn from_page() -> GuaranteedLines {
        let (_, table) = PAGE.split_once("| `msg` |").unwrap();
        let mut rows = BTreeMap::new();
        for row in table.lines().skip(2).take_while(|row| !row.is_empty()) {
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            let level = cells[2];
            let fields = cells[3].split('`').skip(1).step_by(2).collect();
            rows.insert(cells[1].trim_matches('`'), PageRow { level, fields });
        }
        let seen = BTreeSet::new();
        GuaranteedLines { rows, seen }
    }

    /// Waits for a line with this message and these values, and compares it with its row.
    async fn wait(&mut self, server: &Server, message: &'static str, values: Value) -> Value {
        let row = self.rows.get(message).expect("the page lists the line");
        let values = values.as_object().unwrap();
        for field in values.keys() {
            assert!(row.fields.contains(&&**field), "the page lacks {field}");
        }

        let wait = Wait::until("the line is logged").every_ms(5);
        let line = 'found: loop {
            for text in fs::read_to_string(server.log_path()).unwrap().lines() {
                // The last line may be incomplete.
                if let Ok(line) = serde_json::from_str::<Value>(text)
                    && line["msg"] == message
                    && values.iter().all(|(field, value)| line[field] == *value)
                {
                    break 'found line;
                }
            }
            wait.again((message, server.log_tail())).await;
        };

        assert_eq!(line["level"], row.level, "{line}");
        for field in &row.fields {
            assert!(line[field].is_string(), "{field} is not in {line}");
        }
        self.seen.insert(message);
        line
    }
}
