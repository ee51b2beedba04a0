//! The names and policies to which a CA restricts the certificates below it.

use super::Place::{Intermediate, Root};
use super::at;
use crate::certificates::case::Case;
use crate::certificates::der::{Der, field, group, oid, sequence};
use crate::certificates::draft::{
    Draft, Extension, HOST, ca, dns, email, ip, leaf, list, names, uri,
};

const NAME_CONSTRAINTS: &str = "2.5.29.30";
const POLICY: &str = "1.3.6.1.4.1.32473.1";
const OTHER_POLICY: &str = "1.3.6.1.4.1.32473.2";
const ANY_POLICY: &str = "2.5.29.32.0";

pub fn all() -> Vec<Case> {
    let mut cases = policies();
    for (label, constraint, name) in name_constraints() {
        let leaf = leaf().with(names(&[dns(HOST), ip("127.0.0.1"), name]));
        cases.push(Case::below_shared_root(
            label,
            vec![leaf, ca().with(constraint)],
        ));
    }
    for domain in ["example.test", "other.test"] {
        let name = format!("permitted {domain}");
        let constrain = |draft: Draft| draft.with(permit(dns(domain)).critical());
        cases.extend(at(&[Intermediate, Root], &name, constrain));
    }

    let root = ca().with(permit(dns("example.test")));
    let outside = ca().with(names(&[dns("other.test")]));
    let old = Draft {
        version: 1,
        ..leaf().without_extensions()
    };
    cases.extend([
        Case::of_chain(
            "intermediate not permitted",
            vec![leaf(), outside, root.clone()],
        ),
        Case::of_chain("version 1 below name constraints", vec![old, root]),
    ]);
    cases
}

/// The constraint of an intermediate, and a name that the leaf has besides its ordinary ones.
#[rustfmt::skip]
fn name_constraints() -> Vec<(&'static str, Extension, Der)> {
    let none = Der::new;
    let network = |first| field(7, [first, 0, 0, 0, 255, 0, 0, 0]);
    let directory = || group(4, &[leaf().subject]);
    let spiffe = || uri("spiffe://a.example.test/app");
    vec![
        ("permitted subdomains", permit(dns(".example.test")), none()),
        ("permitted subdomains, and the domain", permit(dns(".example.test")), dns("example.test")),
        ("permitted in upper case", permit(dns("EXAMPLE.test")), none()),
        ("permitted part of a label", permit(dns("ample.test")), none()),
        ("permitted empty domain", permit(dns("")), none()),
        ("permitted with a final dot", permit(dns("example.test.")), none()),
        ("permitted wildcard", permit(dns("example.test")), dns("*.example.test")),
        ("permitted short wildcard", permit(dns("test")), dns("*.test")),
        ("permitted host, and a wildcard", permit(dns(HOST)), dns("*.example.test")),
        ("permitted domain, and an empty label", permit(dns("test")), dns("a..test")),
        ("excluded domain", exclude(dns("example.test")), none()),
        ("excluded other domain", exclude(dns("other.test")), none()),
        ("excluded empty domain", exclude(dns("")), none()),
        ("excluded host, and a wildcard", exclude(dns("a.example.test")), dns("*.example.test")),
        ("excluded host, and a short wildcard", exclude(dns("a.etcd")), dns("*.etcd")),
        ("excluded host, and a final dot", exclude(dns("a.test")), dns("a.test.")),
        ("permitted network", permit(network(127)), none()),
        ("permitted other network", permit(network(10)), none()),
        ("permitted network, and IPv6", permit(network(127)), ip("::1")),
        ("permitted network, and an empty label", permit(network(127)), dns("a..test")),
        ("permitted network, and an invalid email", permit(network(127)), email("ann")),
        ("permitted network, and a URN", permit(network(127)), uri("urn:example:ann")),
        ("excluded network", exclude(network(127)), none()),
        ("excluded network, mapped", exclude(network(10)), ip("::ffff:10.0.0.1")),
        ("mask with a gap", permit(field(7, [127, 0, 0, 0, 255, 0, 255, 0])), none()),
        ("permitted URI", permit(uri(".example.test")), spiffe()),
        ("permitted other URI", permit(uri(".other.test")), spiffe()),
        ("permitted URI, unused", permit(uri(".example.test")), none()),
        ("invalid URI constraint", permit(uri("192.0.2.1")), none()),
        ("excluded URI", exclude(uri(".example.test")), spiffe()),
        ("permitted email", permit(email("example.test")), email("ann@example.test")),
        ("excluded email", exclude(email("example.test")), email("ann@example.test")),
        ("permitted directory", permit(directory()), none()),
        ("permitted directory, critical", permit(directory()).critical(), none()),
        ("permitted registered id, critical", permit(field(8, [42, 3])).critical(), none()),
        ("empty name constraints", list(NAME_CONSTRAINTS, &[]), none()),
    ]
}

#[rustfmt::skip]
fn policies() -> Vec<Case> {
    let entry = |id| sequence(&[oid(id)]);
    let policy = |id| list("2.5.29.32", &[entry(id)]);
    let required = || list("2.5.29.36", &[field(0, [0])]);
    let mapping = |to| list("2.5.29.33", &[sequence(&[oid(POLICY), oid(to)])]);
    let strict = || ca().with(policy(POLICY)).with(required());
    let having = |id| leaf().with(policy(id));
    let table = [
        ("other policy", having(OTHER_POLICY), ca().with(policy(POLICY))),
        ("policy twice", leaf().with(list("2.5.29.32", &[entry(POLICY), entry(POLICY)])), ca()),
        ("required policy", having(POLICY), strict()),
        ("required policy, any", having(ANY_POLICY), strict()),
        ("required policy, other", having(OTHER_POLICY), strict()),
        ("required policy, missing", leaf(), strict()),
        ("required policy, version 1", Draft { version: 1, ..leaf().without_extensions() }, strict()),
        ("required policy, mapped", having(OTHER_POLICY), strict().with(mapping(OTHER_POLICY))),
        ("policy required by the leaf, missing", leaf().with(required()), ca()),
        ("policy mapped to any", having(POLICY), ca().with(mapping(ANY_POLICY))),
    ];
    table.map(|(name, leaf, issuer)| Case::below_shared_root(name, vec![leaf, issuer])).into()
}

fn permit(name: Der) -> Extension {
    list(NAME_CONSTRAINTS, &[group(0, &[sequence(&[name])])])
}

fn exclude(name: Der) -> Extension {
    list(NAME_CONSTRAINTS, &[group(1, &[sequence(&[name])])])
}
