//! Alternative names. They are compared with the dialled host, the allowed host names and the
//! address of a calling peer.
//!
//! A certificate whose host names do not match the caller also lists 127.0.0.1. Otherwise the
//! members would query the machine's name server.

use crate::certificates::case::{Case, Policy};
use crate::certificates::der::{Der, UTF8, field, group, oid, value};
use crate::certificates::draft::{
    COMMON_NAME, HOST, attribute, dns, email, ip, leaf, names, subject, uri,
};

/// The names of 127.0.0.1.
pub const HOSTS: &[&str] = &[
    HOST,
    "node.example.test.",
    "a_b.example.test",
    "etcd-0.etcd",
    "etcd",
    "etcd.1",
];

/// Each dialled host, with the names that are presented for it.
#[rustfmt::skip]
const DIALLED: &[(&str, &[&str])] = &[
    (HOST, &["NODE.Example.TEST", "node.example.test.", "other.example.test", "example.test", ""]),
    (HOST, &["*.example.test", "*.EXAMPLE.test", "*.example.test.", "*.test", "*.*.test", "*"]),
    (HOST, &["n*.example.test", "node.*.test", "*.node.example.test", ".example.test"]),
    (HOST, &["node.example.test\0", "node.example.test:2380"]),
    ("NODE.example.test", &[HOST, "*.example.test"]),
    ("node.example.test.", &[HOST, "node.example.test.", "*.example.test"]),
    ("a_b.example.test", &["a_b.example.test", "*.example.test"]),
    ("etcd-0.etcd", &["etcd-0.etcd", "*.etcd", "*.*"]),
    ("etcd", &["etcd", "*", "*.etcd"]),
];

#[rustfmt::skip]
const ALLOWED: Policy = Policy::AllowedHosts(&[
    "a.plain.test", "*.star.test", "A.UPPER.test", "a.dot.test.", "a.short", "single", "a.7",
    "a b.space.test", "-a.dash.test", "192.0.2.1", "[2001:db8::1]", "2001:db8::2",
    "::ffff:192.0.2.3",
]);

/// The names that are compared with [`ALLOWED`].
#[rustfmt::skip]
const CANDIDATE_NAMES: &[&str] = &[
    "a.plain.test", "A.PLAIN.test", "a.plain.test.", "b.plain.test", "*.plain.test", "*.test",
    "*.star.test", "*.STAR.test", "a.star.test", "a.upper.test", "a.dot.test", "a.dot.test.",
    "*.dot.test", "*.short", "single", "*", "a.7", "*.7", "a b.space.test", "*.space.test",
    "-a.dash.test", "*.dash.test", "192.0.2.1", "*.0.2.1",
];

const CANDIDATE_ADDRESSES: &[&str] = &[
    "192.0.2.1",
    "192.0.2.2",
    "192.0.2.3",
    "::ffff:192.0.2.1",
    "2001:db8::1",
    "2001:db8::2",
];

pub fn all() -> Vec<Case> {
    [dialled(), allowed(), single_names(), further_names()].concat()
}

fn dialled() -> Vec<Case> {
    let mut cases = Vec::new();
    for &(host, presented) in DIALLED {
        for name in presented {
            let leaf = leaf().with(names(&[dns(name), ip("127.0.0.1")]));
            let case = Case::of_leaf(&format!("{name:?} dialled as {host}"), leaf);
            cases.push(Case { host, ..case });
        }
    }
    let mut legacy = leaf().without_extensions();
    legacy.subject = subject(&[attribute(COMMON_NAME, UTF8, HOST)]);
    cases.push(Case::of_leaf("host only in the CN", legacy));
    cases
}

fn allowed() -> Vec<Case> {
    let case = |kind, text, name| Case {
        policy: ALLOWED,
        ..with_further_name(&format!("{kind} {text}, with allowed hosts"), name)
    };
    let names = CANDIDATE_NAMES
        .iter()
        .map(|name| case("DNS", name, dns(name)));
    let addresses = CANDIDATE_ADDRESSES
        .iter()
        .map(|name| case("IP", name, ip(name)));
    names.chain(addresses).collect()
}

fn single_names() -> Vec<Case> {
    let table = [
        ("only the address", ip("127.0.0.1")),
        ("only the mapped address", ip("::ffff:127.0.0.1")),
        ("only another address", ip("192.0.2.1")),
        ("only the host", dns(HOST)),
        ("only a wildcard", dns("*.test")),
        ("only a URI", uri("spiffe://example.test/a")),
        ("empty list of names", Der::new()),
    ];
    let case = |(label, name)| Case {
        host: "127.0.0.1",
        ..Case::of_leaf(label, leaf().with(names(&[name])))
    };
    table.map(case).into()
}

#[rustfmt::skip]
fn further_names() -> Vec<Case> {
    let principal = [oid("1.3.6.1.4.1.311.20.2.3"), group(0, &[value(UTF8, "ann")])];
    let table = [
        ("DNS name with a space", dns("a b")),
        ("DNS name with an umlaut", dns("ä.test")),
        ("email", email("ann@example.test")),
        ("email without a domain", email("ann")),
        ("email with an umlaut", email("änn@example.test")),
        ("URN", uri("urn:example:ann")),
        ("URI with an umlaut", uri("spiffe://example.test/änn")),
        ("URI with a space in its host", uri("spiffe://a b/c")),
        ("URI with an empty label", uri("spiffe://a..test/c")),
        ("URI with an invalid port", uri("https://a.test:b/")),
        ("URI with an invalid escape", uri("https://a.test/%zz")),
        ("address of 5 bytes", field(7, [1; 5])),
        ("principal name", group(0, &principal)),
        ("directory name", group(4, &[leaf().subject])),
        ("name of an unknown kind", field(9, "a")),
    ];
    table.map(|(label, name)| with_further_name(label, name)).into()
}

/// The further name comes first, so that a member must read past it.
fn with_further_name(label: &str, name: Der) -> Case {
    let names = names(&[name, dns(HOST), ip("127.0.0.1")]);
    Case::of_leaf(label, leaf().with(names))
}
