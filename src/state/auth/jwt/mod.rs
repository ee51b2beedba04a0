//! Signed tokens (JWT, RFC 7519), which contain the name of their user.
//!
//! Supports etcd's signing methods and uses etcd's claims: `username`, `revision` (the auth
//! revision, AUT-25) and `exp`. `exp` and `nbf` are enforced if present. A token's `alg` must equal
//! the configured method, so a client cannot choose how its token is verified.
//!
//! Key files are read as in Go's library: the first PEM block that contains a key is used, in any
//! common encoding. A certificate can serve as the public key.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeyPair as RsaKeyPair;
use aws_lc_rs::signature::{
    self as s, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, ParsedPublicKey,
    RsaEncoding, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};

use super::{AuthInfo, IssueError};

/// Capacity of the cache of verified tokens, which saves a signature check on each request. The
/// cache is cleared when it is full.
const MAX_KNOWN: usize = 4096;

/// Tokens longer than this are rejected. Our own are short: a header and three claims.
const MAX_TOKEN_BYTES: usize = 8 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtSettings {
    /// For example `RS256`.
    pub method: String,
    /// A PEM file, optional if there is a private key. With only a public key, this member can
    /// verify tokens but not sign them.
    pub public_key: Option<PathBuf>,
    /// A PEM file. For the `HS` methods, the file contains the raw secret.
    pub private_key: Option<PathBuf>,
    /// How long a token lasts.
    pub ttl: Duration,
}

#[derive(Debug, Error)]
pub enum JwtError {
    #[error("auth: invalid auth signature method")]
    UnknownMethod,
    #[error("auth: missing key data")]
    NoKey,
    #[error("auth: public and private keys don't match")]
    OtherKey,
    #[error("cannot read {}: {source}", path.display())]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} has no key for the JWT signing method", .0.display())]
    WrongKey(PathBuf),
}

/// Signs and verifies tokens with one method and one key.
pub struct Jwt {
    method: &'static str,
    ttl: Duration,
    keys: JwtKeys,
    /// Cache of verified tokens, with their identity and expiry (Unix time in seconds).
    known: RwLock<HashMap<String, (AuthInfo, Option<f64>)>>,
}

enum JwtKeys {
    Secret(hmac::Key),
    Pair {
        public: ParsedPublicKey,
        private: Option<PrivateKey>,
    },
}

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// The aws-lc algorithms that implement a signing method.
#[derive(Clone, Copy)]
enum Family {
    /// The same secret signs and verifies.
    Secret(hmac::Algorithm),
    Pair(Signing, &'static dyn VerificationAlgorithm),
}

#[derive(Clone, Copy)]
enum Signing {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

#[derive(Deserialize)]
struct JwtHeader<'a> {
    alg: &'a str,
}

/// The claims of a received token. Numbers are floats because other issuers may write a decimal
/// point, which Go accepts.
#[derive(Deserialize)]
struct Claims {
    exp: Option<f64>,
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

#[rustfmt::skip]
static METHODS: [(&str, Family); 13] = [
    ("HS256", Family::Secret(hmac::HMAC_SHA256)),
    ("HS384", Family::Secret(hmac::HMAC_SHA384)),
    ("HS512", Family::Secret(hmac::HMAC_SHA512)),
    ("RS256", Family::Pair(Signing::Rsa(&s::RSA_PKCS1_SHA256), &s::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Family::Pair(Signing::Rsa(&s::RSA_PKCS1_SHA384), &s::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Family::Pair(Signing::Rsa(&s::RSA_PKCS1_SHA512), &s::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Family::Pair(Signing::Rsa(&s::RSA_PSS_SHA256), &s::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Family::Pair(Signing::Rsa(&s::RSA_PSS_SHA384), &s::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Family::Pair(Signing::Rsa(&s::RSA_PSS_SHA512), &s::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Family::Pair(Signing::Ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING), &s::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Family::Pair(Signing::Ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING), &s::ECDSA_P384_SHA384_FIXED)),
    ("ES512", Family::Pair(Signing::Ecdsa(&s::ECDSA_P521_SHA512_FIXED_SIGNING), &s::ECDSA_P521_SHA512_FIXED)),
    ("EdDSA", Family::Pair(Signing::Ed25519, &s::ED25519)),
];

impl Jwt {
    /// Reads the key files. As with etcd, changing a key requires a restart.
    pub fn open(settings: &JwtSettings) -> Result<Jwt, JwtError> {
        let mut methods = METHODS.iter();
        let (method, family) = methods
            .find(|(name, _)| *name == settings.method)
            .ok_or(JwtError::UnknownMethod)?;
        let read = |path: &Option<PathBuf>| path.as_deref().map(KeyFile::read).transpose();
        let (public, private) = (read(&settings.public_key)?, read(&settings.private_key)?);
        Ok(Jwt {
            method,
            ttl: settings.ttl,
            keys: JwtKeys::of(*family, public.as_ref(), private.as_ref())?,
            known: RwLock::default(),
        })
    }

    /// Signs a token for a user whose password was verified at `auth_revision`.
    pub(super) fn sign(&self, user: &str, auth_revision: u64) -> Result<String, IssueError> {
        let exp = (now() + self.ttl.as_secs_f64()) as u64;
        let parts = [
            json!({"alg": self.method, "typ": "JWT"}),
            json!({"exp": exp, "revision": auth_revision, "username": user}),
        ];
        let [header, claims] = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        let mut token = format!("{header}.{claims}");
        let signature = self.keys.sign(token.as_bytes())?;
        token.push('.');
        BASE64_URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }

    /// Returns `None` if the token is invalid or has expired.
    pub(super) fn identify(&self, token: &str) -> Option<AuthInfo> {
        let found = self.known.read().get(token).cloned();
        let (identity, exp) = found.or_else(|| self.check(token))?;
        exp.is_none_or(|exp| now() < exp).then_some(identity)
    }

    fn check(&self, token: &str) -> Option<(AuthInfo, Option<f64>)> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).ok();
        let header = decode(header)?;
        let header: JwtHeader<'_> = serde_json::from_slice(&header).ok()?;
        if header.alg != self.method || !self.keys.verify(signed.as_bytes(), &decode(signature)?) {
            return None;
        }
        let claims: Claims = serde_json::from_slice(&decode(claims)?).ok()?;
        if claims.nbf.is_some_and(|nbf| now() < nbf) {
            return None;
        }
        let identity = AuthInfo {
            user: claims.username.into(),
            // The cast truncates, as in Go. A negative number becomes 0, which counts as an
            // outdated auth revision.
            auth_revision: claims.revision as u64,
        };
        let checked = (identity, claims.exp);
        let mut known = self.known.write();
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(token.to_owned(), checked.clone());
        Some(checked)
    }
}

fn now() -> f64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

impl JwtKeys {
    fn of(
        family: Family,
        public: Option<&KeyFile>,
        private: Option<&KeyFile>,
    ) -> Result<JwtKeys, JwtError> {
        let (signing, check) = match family {
            Family::Pair(signing, check) => (signing, check),
            Family::Secret(algorithm) => {
                let secret = private.filter(|file| !file.bytes.is_empty());
                let secret = secret.ok_or(JwtError::NoKey)?;
                return Ok(JwtKeys::Secret(hmac::Key::new(algorithm, &secret.bytes)));
            }
        };
        let private = private.map(|file| file.private(signing)).transpose()?;
        let public = public.map(|file| file.public(check)).transpose()?;
        let derived = match &private {
            Some(PrivateKey::Rsa(key, _)) => ParsedPublicKey::new(check, key.public_key()),
            Some(PrivateKey::Ecdsa(key)) => ParsedPublicKey::new(check, key.public_key()),
            Some(PrivateKey::Ed25519(key)) => ParsedPublicKey::new(check, key.public_key()),
            None => {
                let public = public.ok_or(JwtError::NoKey)?;
                return Ok(JwtKeys::Pair { public, private });
            }
        };
        let public = public.unwrap_or(derived.map_err(|_| JwtError::NoKey)?);
        let keys = JwtKeys::Pair { public, private };
        // Sign and verify a test message to check that the two keys match.
        let probe = b"stele";
        let signature = keys.sign(probe).map_err(|_| JwtError::OtherKey)?;
        match keys.verify(probe, &signature) {
            true => Ok(keys),
            false => Err(JwtError::OtherKey),
        }
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, IssueError> {
        let private = match self {
            JwtKeys::Secret(key) => return Ok(hmac::sign(key, message).as_ref().to_vec()),
            JwtKeys::Pair { private, .. } => private.as_ref().ok_or(IssueError::VerifyOnly)?,
        };
        let random = SystemRandom::new();
        let signature = match private {
            PrivateKey::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature)
                    .map(|()| signature)
            }
            PrivateKey::Ecdsa(key) => key
                .sign(&random, message)
                .map(|signature| signature.as_ref().to_vec()),
            PrivateKey::Ed25519(key) => Ok(key.sign(message).as_ref().to_vec()),
        };
        signature.map_err(|_| IssueError::NotSigned)
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            JwtKeys::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            JwtKeys::Pair { public, .. } => public.verify_sig(message, signature).is_ok(),
        }
    }
}

/// A key file and its decoded PEM blocks.
struct KeyFile {
    path: PathBuf,
    bytes: Vec<u8>,
    blocks: Vec<Vec<u8>>,
}

impl KeyFile {
    fn read(path: &Path) -> Result<KeyFile, JwtError> {
        let bytes = std::fs::read(path).map_err(|source| JwtError::File {
            path: path.to_owned(),
            source,
        })?;
        Ok(KeyFile {
            path: path.to_owned(),
            blocks: pem_blocks(&String::from_utf8_lossy(&bytes)),
            bytes,
        })
    }

    fn private(&self, signing: Signing) -> Result<PrivateKey, JwtError> {
        let parse = |der: &Vec<u8>| match signing {
            Signing::Rsa(encoding) => {
                let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
                key.ok().map(|key| PrivateKey::Rsa(key, encoding))
            }
            Signing::Ecdsa(algorithm) => {
                let key = EcdsaKeyPair::from_private_key_der(algorithm, der);
                key.ok().map(PrivateKey::Ecdsa)
            }
            Signing::Ed25519 => {
                let key = Ed25519KeyPair::from_pkcs8(der);
                key.ok().map(PrivateKey::Ed25519)
            }
        };
        let found = self.blocks.iter().find_map(parse);
        found.ok_or_else(|| JwtError::WrongKey(self.path.clone()))
    }

    fn public(
        &self,
        check: &'static dyn VerificationAlgorithm,
    ) -> Result<ParsedPublicKey, JwtError> {
        let parse = |der: &Vec<u8>| {
            let certified = Certificate::from_der(der).ok().and_then(|certificate| {
                let key = certificate.tbs_certificate.subject_public_key_info;
                key.to_der().ok()
            });
            ParsedPublicKey::new(check, certified.as_ref().unwrap_or(der)).ok()
        };
        let found = self.blocks.iter().find_map(parse);
        found.ok_or_else(|| JwtError::WrongKey(self.path.clone()))
    }
}

/// Decodes every PEM block, regardless of its label and its headers.
fn pem_blocks(text: &str) -> Vec<Vec<u8>> {
    let blocks = text.split("-----BEGIN ").skip(1);
    let bodies = blocks.filter_map(|block| {
        let (_, body) = block.split_once("-----")?;
        let (body, _) = body.split_once("-----END ")?;
        let lines = body.lines().filter(|line| !line.contains(':'));
        let body: String = lines.flat_map(str::split_ascii_whitespace).collect();
        BASE64_STANDARD.decode(body).ok()
    });
    bodies.collect()
}

#[cfg(test)]
mod tests;
