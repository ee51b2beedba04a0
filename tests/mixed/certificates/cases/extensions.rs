//! Usages, basic constraints, and extensions that are critical, malformed or repeated.

use super::Place::Leaf;
use super::{EVERYWHERE, PRESENTED, Place, at};
use crate::certificates::case::Case;
use crate::certificates::der::{
    BITS, BOOLEAN, Der, INTEGER, OCTETS, field, flag, group, null, oid, sequence, value,
};
use crate::certificates::draft::{
    ALTERNATIVE_NAMES, BASIC_CONSTRAINTS, EXTENDED_USAGE, Extension, HOST, SERVER_AUTH, dns,
    extension, ip, leaf, list, names, uri,
};

const KEY_USAGE: &str = "2.5.29.15";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const UNKNOWN: &str = "1.3.6.1.4.1.32473.1";

pub fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |places, name: &str, extension: Extension| {
        cases.extend(at(places, name, |draft| draft.with(extension.clone())));
    };
    for (places, name, extension) in contents() {
        add(places, name, extension);
    }
    for (name, id, content) in kinds() {
        let valid = extension(id, content);
        add(&[Leaf], name, valid.clone());
        add(PRESENTED, &format!("critical {name}"), valid.critical());
        add(
            PRESENTED,
            &format!("malformed {name}"),
            extension(id, null()),
        );
    }
    for (name, id, content) in kinds() {
        let once = extension(id, content);
        let mut twice = leaf().with(once.clone());
        twice.extensions.push(once);
        cases.push(Case::of_leaf(&format!("repeated {name}"), twice));
    }
    cases
}

#[rustfmt::skip]
fn contents() -> Vec<(&'static [Place], &'static str, Extension)> {
    let usage = |bits: &[u8]| extension(KEY_USAGE, value(BITS, bits));
    let purpose = |id| list(EXTENDED_USAGE, &[oid(id)]);
    let basic = |fields: &[Der]| list(BASIC_CONSTRAINTS, fields);
    let length = |bytes: &[u8]| basic(&[flag(true), value(INTEGER, bytes)]);
    vec![
        (EVERYWHERE, "usage digitalSignature", usage(&[7, 0x80])),
        (PRESENTED, "usage keyEncipherment", usage(&[5, 0x20])),
        (EVERYWHERE, "usage keyCertSign", usage(&[2, 0x04])),
        (EVERYWHERE, "empty usage", usage(&[0])),
        (PRESENTED, "usage with wrong padding", usage(&[2, 0x85])),
        (EVERYWHERE, "only serverAuth", purpose(SERVER_AUTH)),
        (EVERYWHERE, "only clientAuth", purpose(CLIENT_AUTH)),
        (EVERYWHERE, "any extended usage", purpose("2.5.29.37.0")),
        (EVERYWHERE, "unknown extended usage", purpose(UNKNOWN)),
        (PRESENTED, "server gated crypto", purpose("2.16.840.1.113730.4.1")),
        (EVERYWHERE, "empty extended usage", list(EXTENDED_USAGE, &[])),
        (EVERYWHERE, "CA:TRUE", basic(&[flag(true)])),
        (EVERYWHERE, "CA:FALSE", basic(&[])),
        (PRESENTED, "explicit CA:FALSE", basic(&[value(BOOLEAN, [0])])),
        (PRESENTED, "CA:FALSE with a path length", basic(&[value(INTEGER, [0])])),
        (&[Place::Intermediate, Place::Root], "path length 256", length(&[1, 0])),
        (PRESENTED, "negative path length", length(&[0xff])),
        (&[Place::Root, Place::Listed], "critical unknown", list(UNKNOWN, &[]).critical()),
        (EVERYWHERE, "critical directory name", names(&[group(4, &[leaf().subject])]).critical()),
    ]
}

/// Each kind of extension, with a valid content.
#[rustfmt::skip]
fn kinds() -> Vec<(&'static str, &'static str, Der)> {
    let one_entry = |fields: &[Der]| sequence(&[sequence(fields)]);
    let location = || uri("http://example.test/");
    vec![
        ("subject key id", "2.5.29.14", value(OCTETS, [1; 20])),
        ("key usage", KEY_USAGE, value(BITS, [2, 0x84])),
        ("alternative names", ALTERNATIVE_NAMES, sequence(&[dns(HOST), ip("127.0.0.1")])),
        ("issuer names", "2.5.29.18", sequence(&[dns(HOST)])),
        ("basic constraints", BASIC_CONSTRAINTS, sequence(&[])),
        ("name constraints", "2.5.29.30", sequence(&[group(0, &[sequence(&[dns("test")])])])),
        ("CRL points", "2.5.29.31", one_entry(&[group(0, &[group(0, &[location()])])])),
        ("policies", "2.5.29.32", one_entry(&[oid(UNKNOWN)])),
        ("policy mappings", "2.5.29.33", one_entry(&[oid(UNKNOWN), oid(UNKNOWN)])),
        ("authority key id", "2.5.29.35", sequence(&[field(0, [1; 20])])),
        ("policy constraints", "2.5.29.36", sequence(&[field(1, [5])])),
        ("extended usage", EXTENDED_USAGE, sequence(&[oid(SERVER_AUTH), oid(CLIENT_AUTH)])),
        ("inhibitAnyPolicy", "2.5.29.54", value(INTEGER, [5])),
        ("issuer access", "1.3.6.1.5.5.7.1.1", one_entry(&[oid("1.3.6.1.5.5.7.48.1"), location()])),
        ("unknown", UNKNOWN, null()),
    ]
}
