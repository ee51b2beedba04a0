//! Options for passwords and tokens. The `auth` module reads the key files.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use indexmap::IndexMap;
use zeroize::Zeroizing;

use crate::config::sources::precedence::FlagValues;
use crate::config::value::parse_duration;
use crate::config::{ConfigError, flags, invalid, note_list};
use crate::state::auth::JwtSettings;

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
    Jwt(JwtSettings),
}

/// The JWT algorithms that etcd supports.
const SIGN_METHODS: [&str; 13] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "HS256",
    "HS384", "HS512", "EdDSA",
];

pub(crate) fn auth(values: &FlagValues, notices: &mut Vec<String>) -> Result<Auth, ConfigError> {
    let cost = values.get(flags::BCRYPT_COST);
    let bcrypt_cost = if BCRYPT_COSTS.contains(&cost) {
        u32::try_from(cost).expect("it is at most 31")
    } else {
        notices.push(format!(
            "--bcrypt-cost is {cost}, but must be from 4 to 31; using {DEFAULT_BCRYPT_COST}"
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
        // The password has no flag, because flags are visible in the process list.
        root_password: None,
    })
}

/// Reads `simple`, or `jwt,sign-method=...,pub-key=...,priv-key=...,ttl=...`.
fn token(text: &str, notices: &mut Vec<String>) -> Result<AuthToken, ConfigError> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = IndexMap::new();
    for part in parts {
        match part.split('=').collect::<Vec<&str>>()[..] {
            [name, value] if !options.contains_key(name) => options.insert(name, value),
            _ => return invalid(INVALID_OPTIONS),
        };
    }
    match kind {
        "" => Ok(AuthToken::None),
        "simple" => Ok(AuthToken::Simple),
        "jwt" => jwt(options, notices).map_or_else(|| invalid(INVALID_OPTIONS), Ok),
        _ => invalid(INVALID_OPTIONS),
    }
}

fn jwt(mut options: IndexMap<&str, &str>, notices: &mut Vec<String>) -> Option<AuthToken> {
    let mut take = |name: &str| options.shift_remove(name).filter(|value| !value.is_empty());
    let method = take("sign-method").filter(|method| SIGN_METHODS.contains(method))?;
    let ttl = take("ttl").map_or(Ok(DEFAULT_JWT_TTL), parse_duration);
    let settings = JwtSettings {
        method: method.to_owned(),
        public_key: take("pub-key").map(PathBuf::from),
        private_key: take("priv-key").map(PathBuf::from),
        ttl: ttl.ok()?,
    };
    note_list(notices, "unknown JWT options", options.keys());
    Some(AuthToken::Jwt(settings))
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
        let jwt = JwtSettings {
            method: "RS256".to_owned(),
            public_key: Some("a.pub".into()),
            private_key: Some("a".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(read(full), Ok(AuthToken::Jwt(jwt)));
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
