//! A client that uses all members, much as etcd's own client does.
//!
//! It stays with one member for a while, and moves to the next one after a transient error. It logs
//! in to get an auth token, and keeps that token when it moves. It logs in again if a member does
//! not know the token.

use std::time::Duration;

use tonic::{Code, Status};

use crate::support::client::{Client, Rpc, is_transient, login_request};
use crate::support::wait::PAUSE;

/// A proposal can be lost when the leader changes. The timeout is short, so that waiting for a lost
/// proposal is not mistaken for an outage of the cluster.
pub const TIMEOUT: Duration = Duration::from_secs(1);

/// A session switches members after this many calls, so that it also uses members that join later.
const CALLS_PER_MEMBER: usize = 7;

pub struct Session {
    user: String,
    members: Vec<Client>,
    /// Selects the member.
    turn: usize,
    calls: usize,
    token: Option<String>,
}

impl Session {
    /// `turn` selects the first member.
    pub fn new(urls: &[String], user: &str, turn: usize) -> Session {
        let connect = |url: &String| Client::new(url).timeout(TIMEOUT);
        Session {
            user: user.to_owned(),
            members: urls.iter().map(connect).collect(),
            turn,
            calls: 0,
            token: None,
        }
    }

    /// Sends a request once. Returns `None` if the outcome is unknown, and an error if the request
    /// was refused.
    pub async fn attempt<R: Rpc>(&mut self, request: R) -> Result<Option<R::Response>, Status> {
        let Some(client) = self.client().await? else {
            return Ok(None);
        };
        let answer = client.call(request).await;
        self.judge(answer).await
    }

    /// Repeats a request until its outcome is known. Only the last attempt's outcome is returned.
    pub async fn insist<R: Rpc>(&mut self, request: R) -> Result<R::Response, Status> {
        loop {
            if let Some(response) = self.attempt(request.clone()).await? {
                return Ok(response);
            }
        }
    }

    /// A logged-in client of the current member, or `None` if the login must be repeated.
    pub async fn client(&mut self) -> Result<Option<Client>, Status> {
        self.calls += 1;
        if self.calls.is_multiple_of(CALLS_PER_MEMBER) {
            self.move_on();
        }
        let mut client = self.members[self.turn % self.members.len()].clone();
        if self.token.is_none() {
            let answer = client.call(login_request(&self.user)).await;
            self.token = self.judge(answer).await?.map(|reply| reply.token);
        }
        client.token.clone_from(&self.token);
        Ok(self.token.is_some().then_some(client))
    }

    pub fn move_on(&mut self) {
        self.turn += 1;
    }

    /// Turns a transient error into `None`, and prepares the next attempt.
    pub async fn judge<T>(&mut self, answer: Result<T, Status>) -> Result<Option<T>, Status> {
        match answer {
            Ok(response) => return Ok(Some(response)),
            // A member that has started from a snapshot does not know earlier tokens.
            Err(status) if is_unknown_token(&status) => self.token = None,
            Err(status) if is_transient(&status) => self.move_on(),
            Err(status) => return Err(status),
        }
        tokio::time::sleep(PAUSE).await;
        Ok(None)
    }
}

/// Whether the member does not know the token. Checks the message as well as the code, because
/// watches and locks report an unknown token with another code.
fn is_unknown_token(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message().ends_with("invalid auth token")
}
