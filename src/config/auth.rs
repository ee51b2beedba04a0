//! Options for passwords and tokens. The `auth` module reads the key files.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

use super::source::Values;
use super::value::parse_duration;
use super::{ConfigError, flags, invalid};

/// etcd's error text for any invalid `--auth-token`.
const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// Used when `--auth-token` has no `ttl`.
const DEFAULT_JWT_TTL: Duration = Duration::from_secs(5 * 60);

/// Used when `--auth-token-ttl` is 0.
const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);

/// The valid bcrypt costs. As in etcd, any other value is replaced by the default
/// (server/auth/store.go, `NewAuthStore`).
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const DEFAULT_BCRYPT_COST: u32 = 10;

/// Authentication settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Auth {
    pub token: AuthToken,
    /// Base-2 logarithm of the number of bcrypt rounds, from 4 to 31.
    pub bcrypt_cost: u32,
    /// How long a simple token lasts after its last use.
    pub token_ttl: Duration,
    /// If set, the user root is created and auth is enabled before clients are served.
    pub root_password: Option<Password>,
}

/// A password that is hidden in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Zeroizing<String>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(...)")
    }
}

/// The kind of token that a login returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthToken {
    /// No tokens. Users can authenticate only with certificates.
    None,
    /// A random string that each member keeps in memory.
    Simple,
    /// A signed token, which needs no state on the server.
    Jwt {
        /// The JWT algorithm, such as `RS256`.
        method: String,
        public_key: Option<PathBuf>,
        private_key: Option<PathBuf>,
        ttl: Duration,
    },
}

/// The JWT algorithms that etcd supports.
const SIGN_METHODS: [&str; 13] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "HS256",
    "HS384", "HS512", "EdDSA",
];

pub(super) fn auth(values: &Values, notices: &mut Vec<String>) -> Result<Auth, ConfigError> {
    let cost = values.get(flags::BCRYPT_COST);
    let bcrypt_cost = if BCRYPT_COSTS.contains(&cost) {
        u32::try_from(cost).expect("it is at most 31")
    } else {
        notices.push(format!(
            "--bcrypt-cost is {cost}, not from 4 to 31; it is {DEFAULT_BCRYPT_COST} instead"
        ));
        DEFAULT_BCRYPT_COST
    };
    Ok(Auth {
        token: token(&values.get(flags::AUTH_TOKEN), notices)?,
        bcrypt_cost,
        token_ttl: match values.get(flags::AUTH_TOKEN_TTL) {
            0 => DEFAULT_TOKEN_TTL,
            seconds => Duration::from_secs(seconds),
        },
        // There is no flag for this, because the process list would expose it.
        root_password: None,
    })
}

/// Reads `simple`, or `jwt,sign-method=...,pub-key=...,priv-key=...,ttl=...`.
fn token(text: &str, notices: &mut Vec<String>) -> Result<AuthToken, ConfigError> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options: Vec<(&str, &str)> = Vec::new();
    for part in parts {
        match part.split('=').collect::<Vec<&str>>()[..] {
            [name, value] if options.iter().all(|(known, _)| *known != name) => {
                options.push((name, value));
            }
            _ => return invalid(INVALID_OPTIONS),
        }
    }
    match kind {
        "" => Ok(AuthToken::None),
        "simple" => Ok(AuthToken::Simple),
        "jwt" => jwt(&options, notices),
        _ => invalid(INVALID_OPTIONS),
    }
}

fn jwt(options: &[(&str, &str)], notices: &mut Vec<String>) -> Result<AuthToken, ConfigError> {
    let option = |wanted: &str| {
        let value = options.iter().find(|(name, _)| *name == wanted)?.1;
        Some(value).filter(|value| !value.is_empty())
    };
    const KNOWN: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
    let unknown = options.iter().filter(|(name, _)| !KNOWN.contains(name));
    let unknown: Vec<&str> = unknown.map(|(name, _)| *name).collect();
    if !unknown.is_empty() {
        notices.push(format!("unknown JWT options: {}", unknown.join(", ")));
    }
    let method = option("sign-method").filter(|method| SIGN_METHODS.contains(method));
    let ttl = match option("ttl").map(parse_duration) {
        None => Ok(DEFAULT_JWT_TTL),
        Some(ttl) => ttl,
    };
    match (method, ttl) {
        (Some(method), Ok(ttl)) => Ok(AuthToken::Jwt {
            method: method.to_owned(),
            public_key: option("pub-key").map(PathBuf::from),
            private_key: option("priv-key").map(PathBuf::from),
            ttl,
        }),
        _ => invalid(INVALID_OPTIONS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_described_as_for_etcd() {
        let read = |text: &str| token(text, &mut Vec::new());
        assert_eq!(read("simple"), Ok(AuthToken::Simple));
        assert_eq!(read("simple,ttl=5m"), Ok(AuthToken::Simple));
        assert_eq!(read(""), Ok(AuthToken::None));
        let full = "jwt,pub-key=a.pub,priv-key=a,sign-method=RS256,ttl=10m";
        let jwt = AuthToken::Jwt {
            method: "RS256".to_owned(),
            public_key: Some("a.pub".into()),
            private_key: Some("a".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(read(full), Ok(jwt));
        for bad in [
            "fancy",
            "jwt",
            "jwt,sign-method=RS1",
            "jwt,sign-method=none",
            "jwt,sign-method=HS256,ttl=soon",
            "jwt,sign-method",
            "simple,a=b=c",
            "simple,a=b,a=b",
        ] {
            assert_eq!(read(bad).unwrap_err().to_string(), INVALID_OPTIONS, "{bad}");
        }
        let mut notices = Vec::new();
        token("jwt,sign-method=HS256,colour=red", &mut notices).unwrap();
        assert_eq!(notices, ["unknown JWT options: colour"]);
    }
}
