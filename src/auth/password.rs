//! Passwords: made into hashes before they are proposed, and compared with them
//! at a login.
//!
//! A hash costs a processor some 50 ms by design. So it is made on threads that
//! may block, and only a few at a time: a flood of logins waits for itself and
//! leaves the other processors to everybody else's requests. Nothing here is
//! replicated. No password is kept or logged, and its memory is wiped after use.

use std::sync::Arc;
use std::thread::available_parallelism;

use thiserror::Error;
use tokio::sync::{AcquireError, Semaphore};
use tokio::task::JoinError;
use zeroize::Zeroizing;

/// bcrypt uses no more of a password.
const MAX_PASSWORD_BYTES: usize = 72;

/// Calls that wait for a turn at a time. The last of them waits a minute on one
/// processor, which is longer than any client does.
const MAX_WAITING: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PasswordError {
    /// etcd's library says it in these words.
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    #[error("too many passwords wait to be checked")]
    Busy,
    /// The runtime goes away.
    #[error("stopped")]
    Stopped,
    #[error("bcrypt: no salt can be drawn")]
    NoSalt,
}

impl From<JoinError> for PasswordError {
    fn from(_: JoinError) -> PasswordError {
        PasswordError::Stopped
    }
}

impl From<AcquireError> for PasswordError {
    fn from(_: AcquireError) -> PasswordError {
        PasswordError::Stopped
    }
}

/// Hashes and compares, a few at a time.
#[derive(Debug)]
pub struct Passwords {
    cost: u32,
    turns: Arc<Semaphore>,
    places: Semaphore,
    /// Of no password: see [`Passwords::verify`].
    decoy: String,
}

impl Passwords {
    /// `cost` is from 4 to 31; each doubles the work of the one before.
    pub fn new(cost: u32) -> Passwords {
        // Half of the processors, so that the other half is always there for
        // requests that need none of this.
        let turns = available_parallelism().map_or(1, |processors| processors.get() / 2);
        Passwords {
            cost,
            turns: Arc::new(Semaphore::new(turns.max(1))),
            places: Semaphore::new(MAX_WAITING),
            decoy: format!("$2a${cost:02}${}", ".".repeat(53)),
        }
    }

    /// Refuses a password that cannot be hashed.
    pub fn check_length(password: &str) -> Result<(), PasswordError> {
        match password.len() <= MAX_PASSWORD_BYTES {
            true => Ok(()),
            false => Err(PasswordError::TooLong),
        }
    }

    /// The hash to be stored, with a salt of its own.
    pub async fn hash(&self, password: Zeroizing<String>) -> Result<String, PasswordError> {
        Passwords::check_length(&password)?;
        let cost = self.cost;
        self.run(move || {
            let hash = bcrypt::hash_with_result(password.as_bytes(), cost);
            // The version that Go's library writes.
            hash.map(|hash| hash.format_for_version(bcrypt::Version::TwoA))
                .map_err(|_| PasswordError::NoSalt)
        })
        .await?
    }

    /// Whether it is the password behind `hash`. Without a hash the answer is no
    /// and takes as long, so that nobody learns from the time which users exist.
    pub async fn verify(
        &self,
        password: Zeroizing<String>,
        hash: Option<Vec<u8>>,
    ) -> Result<bool, PasswordError> {
        let is_real = hash.is_some();
        let hash = hash.unwrap_or_else(|| self.decoy.clone().into());
        self.run(move || {
            // Not text, or no hash: nobody's password.
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            // Older etcd hashed the first 72 bytes of a longer password, and etcd
            // still accepts such a login. `bcrypt::verify` ignores the rest too.
            let is_same = bcrypt::verify(password.as_bytes(), hash).unwrap_or(false);
            is_same && is_real
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PasswordError> {
        let _place = self.places.try_acquire().map_err(|_| PasswordError::Busy)?;
        let turn = self.turns.clone().acquire_owned().await?;
        let running = tokio::task::spawn_blocking(move || {
            // Given back when the work ends, also if the caller has gone.
            let _turn = turn;
            work()
        });
        Ok(running.await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(password: &str) -> Zeroizing<String> {
        Zeroizing::new(password.to_owned())
    }

    #[tokio::test]
    async fn a_hash_fits_its_password_only() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash(text("secret")).await.unwrap();
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_ne!(hash, passwords.hash(text("secret")).await.unwrap());
        let verify = async |password: &str, hash: &str| {
            let hash = Some(hash.as_bytes().to_vec());
            passwords.verify(text(password), hash).await.unwrap()
        };
        assert!(verify("secret", &hash).await);
        assert!(!verify("Secret", &hash).await && !verify("", &hash).await);
        // An empty hash, or none, has no password, not the empty one.
        assert!(!verify("", "").await && !verify("secret", "no hash").await);
        assert!(!passwords.verify(text(""), None).await.unwrap());
    }

    /// Made by Go's `golang.org/x/crypto/bcrypt`, as etcd stores it.
    #[tokio::test]
    async fn hashes_of_etcd_are_understood() {
        let hash = b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga".to_vec();
        let passwords = Passwords::new(4);
        let verify = passwords.verify(text("allmine"), Some(hash));
        assert!(verify.await.unwrap());
    }

    #[tokio::test]
    async fn a_long_password_can_log_in_but_cannot_be_set() {
        let passwords = Passwords::new(4);
        let longest = "x".repeat(MAX_PASSWORD_BYTES);
        let hash = passwords.hash(text(&longest)).await.unwrap().into_bytes();
        assert!(
            passwords
                .verify(text(&longest), Some(hash.clone()))
                .await
                .unwrap()
        );
        let longer = longest + "x";
        let wrong = text(&format!("{}yx", &longer[2..]));
        assert!(!passwords.verify(wrong, Some(hash.clone())).await.unwrap());
        assert!(passwords.verify(text(&longer), Some(hash)).await.unwrap());
        assert_eq!(
            passwords.hash(text(&longer)).await,
            Err(PasswordError::TooLong)
        );
    }
}
