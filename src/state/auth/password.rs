//! Hashes passwords before they are proposed, and verifies them at login.
//!
//! By design, bcrypt takes about 50 ms of CPU for each hash. Hashes run on the blocking pool, a few
//! at a time, so a flood of logins cannot starve other requests. Nothing here is replicated.
//! Passwords are never stored or logged, and their memory is wiped after use.

use std::sync::Arc;

use thiserror::Error;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use crate::limits::{Overload, Overloaded, refuse, threads};

/// bcrypt ignores the bytes of a password beyond this length.
const MAX_PASSWORD_BYTES: usize = 72;

/// Limit on running and queued calls. On one core the last call in a full queue waits about a
/// minute, which is longer than clients wait.
const MAX_WAITING: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PasswordError {
    /// The message is the same as in etcd's bcrypt library.
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    #[error("too many password checks are waiting")]
    Busy,
    /// The runtime is shutting down.
    #[error("stopped")]
    Stopped,
    #[error("bcrypt: cannot generate a salt")]
    NoSalt,
}

/// Hashes and verifies passwords with limited concurrency.
#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    /// One permit for each running hash.
    running: Arc<Semaphore>,
    /// One permit for each running or queued call.
    admitted: Semaphore,
    /// A dummy hash that matches no password. See [`Passwords::verify`].
    decoy: String,
}

impl Passwords {
    /// `cost` is bcrypt's cost factor, from 4 to 31. Raising it by one doubles the work.
    pub(crate) fn new(cost: u32) -> Passwords {
        // Leave half of the cores to other requests.
        let cores = threads::cores() / 2;
        Passwords {
            cost,
            running: Arc::new(Semaphore::new(cores.max(1))),
            admitted: Semaphore::new(MAX_WAITING),
            decoy: format!("$2a${cost:02}${}", ".".repeat(53)),
        }
    }

    /// Refuses a password that cannot be hashed.
    pub(crate) fn check_length(password: &str) -> Result<(), PasswordError> {
        match password.len() <= MAX_PASSWORD_BYTES {
            true => Ok(()),
            false => Err(PasswordError::TooLong),
        }
    }

    /// Hashes a password with a new random salt.
    pub(crate) async fn hash(&self, password: Zeroizing<String>) -> Result<String, PasswordError> {
        Passwords::check_length(&password)?;
        let cost = self.cost;
        self.run(move || hash_password(&password, cost)).await?
    }

    /// Whether the password matches `hash`. If `hash` is `None`, the check takes just as long and
    /// returns false, so the timing does not reveal which users exist.
    pub(crate) async fn verify(
        &self,
        password: Zeroizing<String>,
        hash: Option<Vec<u8>>,
    ) -> Result<bool, PasswordError> {
        let is_real = hash.is_some();
        let hash = hash.unwrap_or_else(|| self.decoy.clone().into());
        self.run(move || {
            // A malformed hash matches no password.
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            // Older etcd let users set longer passwords and hashed only the first 72 bytes. These
            // users can still log in, as in etcd, because `bcrypt::verify` ignores the extra bytes.
            let is_same = bcrypt::verify(password.as_bytes(), hash).unwrap_or(false);
            is_same && is_real
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PasswordError> {
        let admitted = self.admitted.try_acquire();
        let _admitted = admitted.map_err(|_| refuse(Overload::Passwords))?;
        let permit = self.running.clone().acquire_owned().await;
        let running = tokio::task::spawn_blocking(move || {
            // Hold the permit until the work ends, even if the caller has given up.
            let _permit = permit.expect("the semaphore is never closed");
            work()
        });
        running.await.map_err(|_| PasswordError::Stopped)
    }
}

impl From<Overloaded> for PasswordError {
    fn from(_: Overloaded) -> PasswordError {
        PasswordError::Busy
    }
}

/// Hashes the first 72 bytes of a password on the caller's thread.
pub(crate) fn hash_password(password: &str, cost: u32) -> Result<String, PasswordError> {
    let hash = bcrypt::hash_with_result(password, cost).map_err(|_| PasswordError::NoSalt)?;
    // Use the `$2a$` format, as Go's library does.
    Ok(hash.format_for_version(bcrypt::Version::TwoA))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(password: &str) -> Zeroizing<String> {
        Zeroizing::new(password.to_owned())
    }

    async fn verify(password: &str, hash: &str) -> bool {
        let (passwords, hash) = (Passwords::new(4), Some(hash.into()));
        passwords.verify(text(password), hash).await.unwrap()
    }

    #[tokio::test]
    async fn a_hash_matches_its_password_only() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash(text("secret")).await.unwrap();
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_ne!(hash, passwords.hash(text("secret")).await.unwrap());
        assert!(verify("secret", &hash).await);
        assert!(!verify("Secret", &hash).await && !verify("", &hash).await);
        // An empty or missing hash does not even match the empty password.
        assert!(!verify("", "").await && !verify("secret", "no hash").await);
        assert!(!passwords.verify(text(""), None).await.unwrap());
    }

    /// The hash was made by `golang.org/x/crypto/bcrypt`, which etcd uses.
    #[tokio::test]
    async fn hashes_of_etcd_are_understood() {
        let hash = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert!(verify("allmine", hash).await);
    }

    #[tokio::test]
    async fn a_long_password_can_log_in_but_cannot_be_set() {
        let passwords = Passwords::new(4);
        let longest = "x".repeat(MAX_PASSWORD_BYTES);
        let hash = passwords.hash(text(&longest)).await.unwrap();
        assert!(verify(&longest, &hash).await);
        let longer = longest + "x";
        assert!(!verify(&format!("{}yx", &longer[2..]), &hash).await);
        assert!(verify(&longer, &hash).await);
        let refused = passwords.hash(text(&longer)).await;
        assert_eq!(refused, Err(PasswordError::TooLong));
    }

    #[tokio::test]
    async fn a_login_is_refused_while_too_many_wait() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash(text("secret")).await.unwrap();
        let _waiting = passwords
            .admitted
            .try_acquire_many(MAX_WAITING as u32)
            .unwrap();

        let outcome = passwords.verify(text("secret"), Some(hash.into())).await;
        assert_eq!(outcome, Err(PasswordError::Busy));
    }
}
