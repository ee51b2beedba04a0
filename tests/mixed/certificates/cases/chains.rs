//! The shape of a chain, its keys and signatures, and where its root is installed.

use rustls::version::{TLS12, TLS13};

use super::{EVERYWHERE, at};
use crate::certificates::case::{Case, Policy, Store};
use crate::certificates::der::{Der, INTEGER, UTF8, flag, null, sequence, value};
use crate::certificates::draft::{
    BASIC_CONSTRAINTS, COMMON_NAME, Draft, attribute, ca, leaf, list, subject,
};
use crate::certificates::keys::Digest::{Pss, Sha};
use crate::certificates::keys::Key::{Ecdsa, Ed25519, Rsa};

pub fn all() -> Vec<Case> {
    [stores(), keys(), signatures(), lengths(), presentations()].concat()
}

fn stores() -> Vec<Case> {
    let mut cases = Vec::new();
    for policy in [Policy::CaFile, Policy::NoCaFile] {
        for store in [Store::CaFile, Store::System, Store::Nowhere] {
            let name = format!("root {store:?}, policy {policy:?}");
            let signed = Case::of_chain(&name, vec![leaf(), ca()]);
            let unnamed = Draft {
                subject: Der::new(),
                ..leaf()
            };
            let alone = Case::of_chain(&format!("{name}, self-signed"), vec![unnamed]);
            let mut misnamed = signed.clone();
            misnamed.name += ", another host";
            misnamed.host = "etcd";
            cases.extend([signed, alone, misnamed].map(|case| Case {
                store,
                policy,
                ..case
            }));
        }
    }
    cases
}

fn keys() -> Vec<Case> {
    let mut cases = Vec::new();
    for (label, version) in [("1.2", &TLS12), ("1.3", &TLS13)] {
        for key in [
            Ecdsa(256),
            Ecdsa(384),
            Ecdsa(521),
            Ed25519,
            Rsa(768),
            Rsa(1024),
            Rsa(2048),
            Rsa(3072),
        ] {
            let name = format!("key {key:?}, TLS {label}");
            let case = Case::of_leaf(&name, Draft { key, ..leaf() });
            cases.push(Case { version, ..case });
        }
        let mut case = Case::of_leaf(&format!("wrong private key, TLS {label}"), leaf());
        case.key = Ecdsa(384);
        cases.push(Case { version, ..case });
    }
    cases
}

fn signatures() -> Vec<Case> {
    let mut cases = at(EVERYWHERE, "wrong signature", |draft| Draft {
        has_wrong_signature: true,
        ..draft
    });
    let hashes = [Sha(1), Sha(256), Sha(384), Sha(512)];
    for (key, digests) in [
        (Ecdsa(224), &[Sha(256)][..]),
        (Ecdsa(256), &hashes),
        (Ecdsa(384), &hashes),
        (Ecdsa(521), &hashes),
        (Ed25519, &[Sha(512)]),
        (Rsa(1024), &[Sha(256)]),
        (Rsa(2048), &hashes),
        (Rsa(2048), &[Pss(256), Pss(384), Pss(512)]),
    ] {
        for &digest in digests {
            let name = format!("signed by {key:?} with {digest:?}");
            let root = Draft {
                key,
                digest,
                ..ca()
            };
            cases.push(Case::of_chain(&name, vec![leaf(), root]));
        }
    }
    cases
}

#[rustfmt::skip]
fn lengths() -> Vec<Case> {
    let deep = |intermediates: usize| [vec![leaf()], vec![ca(); intermediates + 1]].concat();
    let limited = |max| ca().with(list(BASIC_CONSTRAINTS, &[flag(true), value(INTEGER, [max])]));
    let named = |key, draft| {
        Draft { key, subject: subject(&[attribute(COMMON_NAME, UTF8, "rolled")]), ..draft }
    };
    let old_leaf = || Draft { version: 1, ..leaf().without_extensions() };
    let table = [
        ("2 intermediates", deep(2)),
        ("6 intermediates", deep(6)),
        ("7 intermediates", deep(7)),
        ("path length of the root met", vec![leaf(), ca(), limited(1)]),
        ("path length of the root exceeded", vec![leaf(), ca(), limited(0)]),
        ("path length of an intermediate exceeded", vec![leaf(), ca(), limited(0), ca()]),
        ("root with a new key", vec![leaf(), named(Ed25519, ca()), named(Ecdsa(256), ca())]),
        ("version 1 below an intermediate", vec![old_leaf(), ca(), ca()]),
        ("version 1 beyond the path length", vec![old_leaf(), ca(), limited(0)]),
    ];
    table.map(|(name, drafts)| Case::of_chain(name, drafts)).into()
}

#[rustfmt::skip]
fn presentations() -> Vec<Case> {
    let edited = |name, edit: fn(&mut Case)| {
        let mut case = Case::of_chain(name, vec![leaf(), ca(), ca(), ca()]);
        edit(&mut case);
        case
    };
    vec![
        edited("chain in the wrong order", |case| case.chain.swap(1, 2)),
        edited("chain with a gap", |case| case.chain.truncate(2)),
        edited("chain with its root", |case| case.chain.push(case.root.clone())),
        edited("chain with a repetition", |case| case.chain.push(case.chain[1].clone())),
        edited("chain with a stranger", |case| case.chain.push(leaf().signed_by(&leaf()))),
        edited("chain with garbage", |case| case.chain.push(sequence(&[null()]))),
        edited("bytes after the leaf", |case| case.chain[0].push(0)),
        edited("only an intermediate is trusted", |case| case.root = case.chain[1].clone()),
        edited("only the leaf is trusted", |case| case.root = case.chain[0].clone()),
    ]
}
