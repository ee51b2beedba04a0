//! Issues tokens and maps them back to their users.
//!
//! A *simple* token consists of 16 secret letters and a log index. The index is that of the login's
//! entry. If the log's entries are in etcd's format, it is the index of the entry before the
//! login's. Each member keeps the token in memory until it has been unused for its TTL (AUT-24). A
//! signed token (`jwt`) contains its user's name.
//!
//! A token issued by one member works on the others: if this member has not applied the login's
//! entry yet, the call waits for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rand::distr::{Alphabetic, SampleString as _};
use tokio::sync::watch;
use tokio::time::timeout;

use super::jwt::Jwt;
use super::{AuthInfo, IssueError, TokenChange};

/// The length of a simple token's secret, as in etcd (AUT-24).
const SECRET_LETTERS: usize = 16;

/// How long to wait for the log entry whose index a token contains. The wait is limited because a
/// client can make up an index. A member that lags by more than this could not serve the user
/// anyway.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The kind of token that this member issues.
pub enum TokenKind {
    Simple(SimpleTokens),
    Signed(Jwt),
    /// Every login fails and no token is valid. Client certificates still work.
    Disabled,
}

/// The result of a login.
#[derive(Debug, PartialEq, Eq)]
pub enum Issued {
    /// The secret part of a simple token. The caller proposes it to raft, and the token is the
    /// secret followed by a log index.
    Secret(String),
    /// A signed token, ready to use.
    Token(String),
}

/// This member's token provider.
pub struct Tokens {
    kind: TokenKind,
    /// This member has applied all logins up to this log index.
    applied_index: watch::Sender<u64>,
}

/// etcd's defaults (AUT-24).
impl Default for Tokens {
    fn default() -> Tokens {
        Tokens::new(TokenKind::Simple(SimpleTokens::new(Duration::from_secs(
            300,
        ))))
    }
}

impl Tokens {
    pub fn new(kind: TokenKind) -> Tokens {
        Tokens {
            kind,
            applied_index: watch::Sender::new(0),
        }
    }

    /// Returns the token's user, or `None` if the token is invalid or has expired. May wait until
    /// this member has applied a login that went through another member.
    ///
    /// `revision` returns the current auth revision. It is called after any wait and before the
    /// token is looked up. If the lookup came first, the token could be revoked right after it. The
    /// revoked token would then be paired with the new auth revision and be accepted.
    pub async fn identify(&self, token: &str, revision: impl Fn() -> u64) -> Option<AuthInfo> {
        match &self.kind {
            TokenKind::Simple(logins) => {
                let look = || {
                    let auth_revision = revision();
                    let user = logins.renew(token, Instant::now())?;
                    Some(AuthInfo {
                        user,
                        auth_revision,
                    })
                };
                if let Some(identity) = look() {
                    return Some(identity);
                }
                // The token ends in a log index. The login's entry has that index, or the next one
                // if the entries are in etcd's format.
                let index: u64 = token.split_once('.')?.1.parse().ok()?;
                self.wait_until_applied(index).await?;
                if let Some(identity) = look() {
                    return Some(identity);
                }
                self.wait_until_applied(index.checked_add(1)?).await?;
                look()
            }
            TokenKind::Signed(jwt) => jwt.identify(token),
            TokenKind::Disabled => None,
        }
    }

    /// Returns the token's user without waiting and without renewing the token. A simple token may
    /// still be found after it has expired.
    pub fn user(&self, token: &str) -> Option<Arc<str>> {
        match &self.kind {
            TokenKind::Simple(logins) => Some(logins.by_token.read().get(token)?.user.clone()),
            TokenKind::Signed(jwt) => Some(jwt.identify(token)?.user),
            TokenKind::Disabled => None,
        }
    }

    /// Issues a token for a user whose password was verified at `auth_revision`.
    pub fn issue(&self, user: &str, auth_revision: u64) -> Result<Issued, IssueError> {
        match &self.kind {
            TokenKind::Simple(_) => {
                let secret = Alphabetic.sample_string(&mut rand::rng(), SECRET_LETTERS);
                Ok(Issued::Secret(secret))
            }
            TokenKind::Signed(jwt) => jwt.sign(user, auth_revision).map(Issued::Token),
            TokenKind::Disabled => Err(IssueError::NoTokens),
        }
    }

    /// Applies the token changes of the entries up to `applied_index`. Called after each commit and
    /// before its replies are sent, so a token is valid by the time the client gets it.
    pub fn follow(&self, changes: &[TokenChange], applied_index: u64) {
        if let TokenKind::Simple(logins) = &self.kind {
            for change in changes {
                logins.follow(change, Instant::now());
            }
        }
        self.applied_index.send_replace(applied_index);
    }

    /// Drops all simple tokens. Called before clients are served, because replaying the log at
    /// startup may have revived tokens that expired long ago.
    pub fn forget_replayed(&self) {
        if let TokenKind::Simple(logins) = &self.kind {
            logins.follow(&TokenChange::AllLost, Instant::now());
        }
    }

    /// Returns `None` after a timeout.
    async fn wait_until_applied(&self, index: u64) -> Option<()> {
        if *self.applied_index.borrow() < index {
            let mut applied = self.applied_index.subscribe();
            let reached = applied.wait_for(|applied| *applied >= index);
            timeout(LOGIN_TIMEOUT, reached).await.ok()?.ok()?;
        }
        Some(())
    }
}

/// Simple tokens and their users.
///
/// The number of tokens is bounded, because each needs a password check and expires after its TTL.
pub struct SimpleTokens {
    ttl: Duration,
    /// The instant from which expiry times are measured.
    began: Instant,
    by_token: RwLock<HashMap<String, Login>>,
    /// Expired tokens are removed when the map reaches this size.
    next_sweep: Mutex<usize>,
}

struct Login {
    user: Arc<str>,
    /// Expiry in milliseconds after [`SimpleTokens::began`]. Each use extends it.
    ends_at: AtomicU64,
}

/// Removing expired tokens scans the whole map, so it is skipped for maps smaller than this.
const MIN_SWEEP: usize = 1024;

impl SimpleTokens {
    /// A token expires after `ttl` without use.
    pub fn new(ttl: Duration) -> SimpleTokens {
        SimpleTokens {
            ttl,
            began: Instant::now(),
            by_token: RwLock::default(),
            next_sweep: Mutex::new(MIN_SWEEP),
        }
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    /// When a token that is used at `now` expires. Saturates, because the TTL has no upper limit.
    fn end_millis(&self, now: Instant) -> u64 {
        let ttl_millis = u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX);
        self.millis(now).saturating_add(ttl_millis)
    }

    /// Restarts the token's TTL and returns its user, unless the token has expired.
    fn renew(&self, token: &str, now: Instant) -> Option<Arc<str>> {
        let by_token = self.by_token.read();
        let login = by_token.get(token)?;
        if login.ends_at.load(Ordering::Relaxed) <= self.millis(now) {
            return None;
        }
        login.ends_at.store(self.end_millis(now), Ordering::Relaxed);
        Some(login.user.clone())
    }

    fn follow(&self, change: &TokenChange, now: Instant) {
        let mut by_token = self.by_token.write();
        match change {
            TokenChange::Issued { token, user } => {
                let mut next_sweep = self.next_sweep.lock();
                if by_token.len() >= *next_sweep {
                    let now = self.millis(now);
                    by_token.retain(|_, login| *login.ends_at.get_mut() > now);
                    *next_sweep = MIN_SWEEP.max(2 * by_token.len());
                }
                let login = Login {
                    user: user.clone(),
                    ends_at: AtomicU64::new(self.end_millis(now)),
                };
                by_token.insert(token.clone(), login);
            }
            TokenChange::UserLost { user } => by_token.retain(|_, login| *login.user != **user),
            TokenChange::AllLost => by_token.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn issued(token: &str, user: &str) -> TokenChange {
        TokenChange::Issued {
            token: token.to_owned(),
            user: user.into(),
        }
    }

    async fn user(tokens: &Tokens, token: &str) -> Option<String> {
        let identity = tokens.identify(token, || 1).await?;
        assert_eq!(identity.auth_revision, 1);
        Some(identity.user.as_ref().to_owned())
    }

    #[tokio::test]
    async fn tokens_are_revoked_for_one_user_or_for_all() {
        let tokens = Tokens::default();
        tokens.follow(&[issued("a.1", "ann"), issued("b.2", "bob")], 2);
        tokens.follow(&[issued("c.3", "ann")], 3);
        assert_eq!(user(&tokens, "a.1").await.as_deref(), Some("ann"));
        assert_eq!(user(&tokens, "a.2").await, None);
        tokens.follow(&[TokenChange::UserLost { user: "ann".into() }], 4);
        assert_eq!(user(&tokens, "a.1").await, None);
        assert_eq!(user(&tokens, "c.3").await, None);
        assert_eq!(user(&tokens, "b.2").await.as_deref(), Some("bob"));
        tokens.follow(&[TokenChange::AllLost], 5);
        assert_eq!(user(&tokens, "b.2").await, None);
    }

    #[tokio::test]
    async fn a_member_without_tokens_issues_none_and_accepts_none_of_its_peers() {
        let tokens = Tokens::new(TokenKind::Disabled);
        assert_eq!(tokens.issue("ann", 1), Err(IssueError::NoTokens));

        tokens.follow(&[issued("a.1", "ann")], 1);
        assert_eq!(user(&tokens, "a.1").await, None);
        assert_eq!(tokens.user("a.1"), None);
    }

    #[test]
    fn a_token_lasts_as_long_as_it_is_used() {
        let second = Duration::from_secs(1);
        let logins = SimpleTokens::new(10 * second);
        let start = logins.began;
        logins.follow(&issued("a.1", "ann"), start);
        assert!(logins.renew("a.1", start + 9 * second).is_some());
        assert!(logins.renew("a.1", start + 18 * second).is_some());
        assert!(logins.renew("a.1", start + 28 * second).is_none());
        assert!(logins.renew("a.1", start + 18 * second).is_some());
    }

    #[test]
    fn the_largest_ttl_does_not_overflow() {
        let logins = SimpleTokens::new(Duration::from_secs(u64::MAX));
        logins.follow(&issued("a.1", "ann"), logins.began);
        assert!(logins.renew("a.1", logins.began).is_some());
    }

    #[test]
    fn expired_tokens_do_not_accumulate() {
        let second = Duration::from_secs(1);
        let logins = SimpleTokens::new(second);
        for number in 0..10 * MIN_SWEEP {
            let now = logins.began + second * number as u32;
            logins.follow(&issued(&format!("a.{number}"), "ann"), now);
        }
        assert!(logins.by_token.read().len() <= MIN_SWEEP);
    }

    #[tokio::test]
    async fn a_login_that_is_not_applied_yet_is_waited_for() {
        let (tokens, revision) = (Tokens::default(), AtomicU64::new(1));
        let mut waiting = Box::pin(tokens.identify("a.7", || revision.load(Ordering::Relaxed)));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        tokens.follow(&[], 6);
        // The auth revision changes before the login is applied.
        revision.store(2, Ordering::Relaxed);
        tokens.follow(&[issued("a.7", "ann")], 7);
        let found = waiting.await.unwrap();
        assert_eq!((&*found.user, found.auth_revision), ("ann", 2));
        for made_up in ["a", "a.", "a.7.7", "a.-1", ".7", ""] {
            assert_eq!(user(&tokens, made_up).await, None, "{made_up}");
        }
    }

    #[test]
    fn secrets_are_letters_and_never_the_same() {
        let tokens = Tokens::default();
        let Ok(Issued::Secret(secret)) = tokens.issue("ann", 1) else {
            panic!("a simple token goes through the log");
        };
        assert!(secret.len() == 16 && secret.bytes().all(|letter| letter.is_ascii_alphabetic()));
        assert_ne!(tokens.issue("ann", 1), Ok(Issued::Secret(secret)));
    }
}
