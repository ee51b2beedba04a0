//! Asks etcd and stele about the same certificates, and requires the same answers.
//!
//! Each of the [`cases`] is presented by a client and by a peer ([`calling`]), and by a server
//! ([`dialled`]). stele must accept none that etcd refuses. The cases that only stele refuses are
//! the known [`limits`], and [`moves`] requires that `check move` reports each of them.
//!
//! The tests need `openssl` and the right to create a mount namespace.

mod calling;
mod case;
mod cases;
mod der;
mod dialled;
mod draft;
mod keys;
mod limits;
mod moves;
mod site;

use std::collections::BTreeMap;

use self::case::Case;
use self::site::Site;
use crate::support::client::certified;
use crate::support::process::Program;

/// Who presents a certificate to the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Client,
    Peer,
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Refused,
    /// Accepted, but not as any of the users.
    Accepted,
    User(&'static str),
}

/// A program's verdicts, by the name of the case and the role.
pub type Answers = BTreeMap<(String, Role), Verdict>;

/// Answers that etcd must give. A broken harness could otherwise pass by failing for both programs.
#[rustfmt::skip]
const CONTROLS: [(&str, Role, Verdict); 8] = [
    ("root CaFile, policy CaFile", Role::Client, Verdict::User("ann")),
    ("root CaFile, policy CaFile", Role::Peer, Verdict::Accepted),
    ("root CaFile, policy CaFile", Role::Server, Verdict::Accepted),
    ("root System, policy CaFile", Role::Client, Verdict::Refused),
    ("root System, policy CaFile", Role::Peer, Verdict::Refused),
    ("root System, policy CaFile", Role::Server, Verdict::Refused),
    ("root System, policy NoCaFile", Role::Server, Verdict::Accepted),
    ("root CaFile, policy NoCaFile", Role::Server, Verdict::Refused),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn certificates_get_the_same_answers() {
    let mut cases = cases::all();
    cases.sort_by_key(|case| case.policy);
    let (etcd, stele) = tokio::join!(ask(Program::Etcd, &cases), ask(Program::Stele, &cases));

    assert!(cases.len() >= 200);
    assert_eq!(etcd.len(), 3 * cases.len(), "two cases have the same name");
    for (case, role, verdict) in CONTROLS {
        assert_eq!(etcd[&(case.to_owned(), role)], verdict, "{case}, {role:?}");
    }
    let refusals = etcd
        .values()
        .filter(|verdict| **verdict == Verdict::Refused)
        .count();
    println!(
        "{} certificates in three roles; etcd refuses {refusals} times",
        cases.len()
    );

    let violations = limits::violations(&limits::read(), &etcd, &stele);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Starts two members for each policy: one is called, and one dials.
async fn ask(program: Program, cases: &[Case]) -> Answers {
    let mut answers = Answers::new();
    for cases in cases.chunk_by(|one, other| one.policy == other.policy) {
        let site = Site::new(cases, cases::HOSTS);
        let settings = site.settings(program, cases[0].policy, &certified::file("server"));
        answers.extend(calling::ask(settings.clone(), cases).await);
        answers.extend(dialled::ask(settings, cases).await);
    }
    answers
}
