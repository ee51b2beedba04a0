//! Subjects. The common name selects the user, and `--peer-cert-allowed-cn` checks it.

use super::{PRESENTED, at};
use crate::certificates::case::{Case, Policy};
use crate::certificates::der::{
    BMP, Der, IA5, NUMERIC, OCTETS, PRINTABLE, TELETEX, UNIVERSAL, UTF8, VISIBLE, sequence, set,
};
use crate::certificates::draft::{COMMON_NAME, Draft, ORGANIZATION, attribute, leaf, subject};

pub const USERS: &[&str] = &["ann", "bob", "änn", "a_n", "a*&", "1 2"];

/// All users but `bob`.
const ALLOWED: Policy = Policy::AllowedNames(&["ann", "änn", "a_n", "a*&", "1 2"]);

const COMMON_NAMES: &[(&str, u8, &[u8])] = &[
    ("UTF8", UTF8, b"ann"),
    ("UTF8, another user", UTF8, b"bob"),
    ("UTF8, upper case", UTF8, b"ANN"),
    ("UTF8, umlaut", UTF8, "änn".as_bytes()),
    ("UTF8, empty", UTF8, b""),
    ("UTF8, final NUL", UTF8, b"ann\0"),
    ("UTF8, final space", UTF8, b"ann "),
    ("UTF8, invalid", UTF8, b"\xe4nn"),
    ("UTF8, long", UTF8, &[b'a'; 300]),
    ("Printable", PRINTABLE, b"ann"),
    ("Printable, underscore", PRINTABLE, b"a_n"),
    ("Printable, star and ampersand", PRINTABLE, b"a*&"),
    ("Printable, umlaut", PRINTABLE, "änn".as_bytes()),
    ("Teletex", TELETEX, b"a_n"),
    ("Teletex, Latin-1", TELETEX, b"\xe4nn"),
    ("Teletex, UTF-8", TELETEX, "änn".as_bytes()),
    ("BMP", BMP, b"\0a\0_\0n"),
    ("BMP, umlaut", BMP, b"\0\xe4\0n\0n"),
    ("BMP, final NUL", BMP, b"\0a\0n\0n\0\0"),
    ("BMP, two final NULs", BMP, b"\0a\0n\0n\0\0\0\0"),
    ("BMP, odd length", BMP, b"\0a\0n\0n\0"),
    ("BMP, surrogates", BMP, b"\xd8\x3d\xde\x00"),
    ("BMP, noncharacter", BMP, b"\xfd\xd0"),
    ("IA5", IA5, b"a_n"),
    ("IA5, umlaut", IA5, "änn".as_bytes()),
    ("Numeric", NUMERIC, b"1 2"),
    ("Numeric, letters", NUMERIC, b"ann"),
    ("Universal", UNIVERSAL, b"\0\0\0a\0\0\0n\0\0\0n"),
    ("Visible", VISIBLE, b"ann"),
    ("octets", OCTETS, b"ann"),
];

pub fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |name: &str, subject| {
        let case = Case::of_leaf(name, Draft { subject, ..leaf() });
        let name = format!("{name}, with allowed names");
        cases.push(Case {
            name,
            policy: ALLOWED,
            ..case.clone()
        });
        cases.push(case);
    };
    for &(name, tag, text) in COMMON_NAMES {
        add(
            &format!("CN {name}"),
            subject(&[attribute(COMMON_NAME, tag, text)]),
        );
    }
    for (name, subject) in shapes() {
        add(name, subject);
    }
    for (name, tag) in [("O Teletex", TELETEX), ("O invalid", PRINTABLE)] {
        cases.extend(at(PRESENTED, name, |draft| Draft {
            subject: subject(&[attribute(ORGANIZATION, tag, b"\xe4"), cn("ann")]),
            ..draft
        }));
    }
    cases
}

#[rustfmt::skip]
fn shapes() -> Vec<(&'static str, Der)> {
    vec![
        ("empty subject", subject(&[])),
        ("no CN", subject(&[attribute(ORGANIZATION, UTF8, "ann")])),
        ("CNs ann and bob", subject(&[cn("ann"), cn("bob")])),
        ("CNs bob and ann", subject(&[cn("bob"), cn("ann")])),
        ("second CN empty", subject(&[cn("ann"), cn("")])),
        ("second CN Teletex", subject(&[cn("ann"), attribute(COMMON_NAME, TELETEX, "bob")])),
        ("CNs in a sorted set", sequence(&[set(&[cn("ann"), cn("bob")])])),
        ("CNs in an unsorted set", sequence(&[set(&[cn("bob"), cn("ann")])])),
        ("equal CNs in a set", sequence(&[set(&[cn("ann"), cn("ann")])])),
        ("CN after an empty set", sequence(&[set(&[]), set(&[cn("ann")])])),
        ("CN outside a set", sequence(&[cn("ann")])),
    ]
}

fn cn(text: &str) -> Der {
    attribute(COMMON_NAME, UTF8, text)
}
