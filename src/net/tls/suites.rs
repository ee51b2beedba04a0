//! Versions of TLS and cipher suites, under the names that Go gives them.

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

use super::{TlsError, Version};

pub(super) fn versions(min: Version, max: Version) -> &'static [&'static SupportedProtocolVersion] {
    static ONLY_12: [&SupportedProtocolVersion; 1] = [&version::TLS12];
    static ONLY_13: [&SupportedProtocolVersion; 1] = [&version::TLS13];
    static BOTH: [&SupportedProtocolVersion; 2] = [&version::TLS13, &version::TLS12];
    match (min, max) {
        (Version::Tls12, Version::Tls12) => &ONLY_12,
        (Version::Tls12, Version::Tls13) => &BOTH,
        (Version::Tls13, _) => &ONLY_13,
    }
}

pub(super) fn provider(
    cipher_suites: &[String],
    versions: &[&SupportedProtocolVersion],
) -> Result<CryptoProvider, TlsError> {
    let mut provider = aws_lc_rs::default_provider();
    if !cipher_suites.is_empty() {
        // As in Go, the configured suites apply only to TLS 1.2. rustls lacks the weak suites, so
        // their names are ignored as long as one usable suite remains.
        provider.cipher_suites.retain(|suite| {
            suite.tls13().is_some() || cipher_suites.iter().any(|name| is_named(suite, name))
        });
        let is_usable = |suite: &SupportedCipherSuite| versions.contains(&suite.version());
        if !provider.cipher_suites.iter().any(is_usable) {
            return Err(TlsError::NoCipherSuite);
        }
    }
    Ok(provider)
}

/// Whether Go knows this cipher suite. An unknown name is a configuration error, while a known
/// suite that we cannot offer is ignored.
pub(crate) fn is_cipher_suite(name: &str) -> bool {
    WEAK_SUITES.contains(&name)
        || aws_lc_rs::ALL_CIPHER_SUITES
            .iter()
            .any(|suite| is_named(suite, name))
}

/// Matches a suite against its Go name. Go writes `TLS_` where rustls writes `TLS13_`, and also
/// accepts two suites without their hash suffix.
fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    let own_name = suite
        .suite()
        .as_str()
        .unwrap_or_default()
        .replace("TLS13_", "TLS_");
    own_name == name
        || (name.ends_with("_POLY1305") && own_name.strip_suffix("_SHA256") == Some(name))
}

/// TLS 1.2 suites that Go supports but rustls omits because they are weak.
const WEAK_SUITES: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];
