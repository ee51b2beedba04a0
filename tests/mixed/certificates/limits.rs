//! Compares the answers of etcd and stele, and allows only the known limits of rustls and webpki.

use std::fs;

use super::{Answers, Role, Verdict};

const TABLE: &str = "tests/data/certificate-limits.tsv";

/// A case that only stele refuses.
pub struct Limit {
    pub case: String,
    pub roles: Vec<Role>,
    /// A part of the line in which `check move` names the cause.
    pub cause: String,
}

pub fn read() -> Vec<Limit> {
    let text = fs::read_to_string(format!("{}/{TABLE}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let is_row = |line: &&str| !line.is_empty() && !line.starts_with('#');
    text.lines().filter(is_row).map(parse).collect()
}

/// One line for each difference that is not a known limit, and for each limit that has gone.
pub fn violations(limits: &[Limit], etcd: &Answers, stele: &Answers) -> Vec<String> {
    let mut found = Vec::new();
    for (question @ (case, role), &expected) in etcd {
        let actual = stele[question];
        let is_listed = limits
            .iter()
            .any(|limit| limit.case == *case && limit.roles.contains(role));
        let problem = match (expected, actual) {
            _ if expected == actual && is_listed => "a listed limit has gone",
            _ if expected == actual => continue,
            (_, Verdict::Refused) if is_listed => continue,
            (_, Verdict::Refused) => "only stele refuses",
            (Verdict::Refused, _) => "only stele accepts",
            _ => "the users differ",
        };
        found.push(format!(
            "{problem} | {case} | {role:?} | etcd: {expected:?}, stele: {actual:?}"
        ));
    }
    found.sort();
    found
}

fn parse(row: &str) -> Limit {
    let [case, roles, cause] = Vec::from_iter(row.split('\t'))[..] else {
        panic!("{TABLE}: {row:?} must have three columns");
    };
    let role = |word| match word {
        "Client" => Role::Client,
        "Peer" => Role::Peer,
        "Server" => Role::Server,
        _ => panic!("{TABLE}: {word:?} is not a role"),
    };
    Limit {
        case: case.to_owned(),
        roles: roles.split(' ').map(role).collect(),
        cause: cause.to_owned(),
    }
}
