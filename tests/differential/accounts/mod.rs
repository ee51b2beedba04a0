//! Compares auth with real etcd: the same random requests by the same users must get equal
//! responses.
//!
//! Requests are sent one at a time. Each server gets the auth token that it issued. Nothing depends
//! on timing: tokens outlast the run, and changes are never concurrent.

mod generate;
mod request;

use std::collections::VecDeque;

use rand::Rng as _;

pub use self::generate::Accounts;
pub use self::request::AccountRequest;

use self::generate::Login;
use crate::call::Answer;
use crate::compare::{Verdict, compare};
use crate::doubt::{Cause, Doubt, Ledger, certain};
use crate::generate::Generator;
use crate::outcome::Outcome;
use crate::report::Difference;
use crate::request::Request;
use crate::run::{HISTORY, forget_lease_order, is_lost};
use crate::side::Side;
use crate::support::process::Program;
use crate::support::settings::random;

/// The mean number of requests between restarts of both servers.
const RESTARTS: u32 = 1_500;

/// Cheap password hashes, and a token TTL that outlasts the run.
pub const FLAGS: [&str; 2] = ["--bcrypt-cost=4", "--auth-token-ttl=1000000"];

/// Runs a seed, and repeats it if etcd may be at fault (see [`crate::doubt`]).
pub async fn run(seed: u64, requests: u64) -> Result<String, Box<Difference>> {
    certain(
        |doubt| run_once(seed, requests, doubt),
        |difference| difference.cause.clone(),
        |difference| difference.announce_repetition(),
    )
    .await
}

async fn run_once(
    seed: u64,
    requests: u64,
    doubt: Option<Doubt>,
) -> Result<(String, bool), Box<Difference>> {
    let ledger = Ledger::new(doubt);
    let start = |program| Side::start(program, 1, false, &FLAGS);
    let (mut reference, mut subject) = tokio::join!(start(Program::Etcd), start(Program::Stele));
    let mut random = random(seed);
    let keys = Generator::new(crate::support::settings::random(seed));
    let mut accounts = Accounts::new(crate::support::settings::random(seed + 1), keys);
    let mut history = VecDeque::new();
    let (mut answered, mut restarts) = (0, 0);
    for step in 1..=requests {
        if random.random_ratio(1, RESTARTS) {
            let is_killed = random.random();
            tokio::join!(reference.restart(is_killed), subject.restart(is_killed));
            accounts.restarted();
            restarts += 1;
        }
        let (caller, request) = accounts.next();
        let ask = |side: &Side, number: usize| {
            let token = caller.as_ref().map(|caller| caller.tokens[number].clone());
            (side.caller().with_token(token), request.clone())
        };
        let (left, right) = (ask(&reference, 0), ask(&subject, 1));
        let answers: (Answer, Answer) = tokio::join!(left.0.call(&left.1), right.0.call(&right.1));
        let tokens = [token(&request, &answers.0), token(&request, &answers.1)];
        let mut left = Outcome::read(&request, answers.0);
        let mut right = Outcome::read(&request, answers.1);
        forget_lease_order(&mut left);
        forget_lease_order(&mut right);
        ledger.compared(&left);
        // A range's limit may fall among keys that sort equally. Only the main differential test
        // checks which of those keys are returned.
        if is_lost(&left) || compare(&request, &left, &right) == Verdict::Different {
            let cause = match is_lost(&left) {
                true => Cause::Reference,
                false => ledger.differs(&right),
            };
            return Err(Box::new(Difference {
                seed,
                members: 1,
                step,
                request: said(caller.as_ref(), &request),
                reference: left,
                subject: right,
                cause,
                history: history.into(),
                logs: [reference.log(), subject.log()],
            }));
        }
        answered += u64::from(left.is_reply());
        accounts.observe(&request, &left, tokens);
        history.push_back((step, request, left));
        if history.len() > HISTORY {
            history.pop_front();
        }
    }
    let tally = format!(
        "{requests} requests, {answered} answered and the others refused, {restarts} restarts"
    );
    Ok((tally, ledger.is_settled()))
}

/// The token in the response to a login.
pub fn token(request: &Request, answer: &Answer) -> Option<String> {
    match request {
        Request::Account(request) => request.token(answer),
        Request::Malformed { meaning, .. } => token(meaning, answer),
        _ => None,
    }
}

fn said(caller: Option<&Login>, request: &Request) -> String {
    let user = caller.map_or("nobody", |caller| &caller.user);
    format!("as {user}: {}", request.summary())
}
