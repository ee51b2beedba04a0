//! Which domains, URIs and name constraints Go can parse. webpki looks only at those that it needs.

use std::net::IpAddr;

use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Tagged as _};

use super::encoding::{Malformed, elements, malformed};

/// The tags of the kinds of names (RFC 5280, section 4.2.1.6).
pub(super) const EMAIL: u8 = 0x81;
pub(super) const HOST: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const ADDRESS: u8 = 0x87;

pub(super) fn is_domain(text: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

pub(super) fn is_email(text: &str) -> bool {
    let parts = text.rsplit_once('@');
    parts.is_some_and(|(user, domain)| !user.is_empty() && is_domain(domain))
}

pub(super) fn is_address(host: &str) -> bool {
    host.starts_with('[') || host.parse::<IpAddr>().is_ok()
}

/// The host of a URI, which may be empty. `None` if the URI is invalid.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    if uri.starts_with(':') || uri.bytes().any(|byte| byte.is_ascii_control()) {
        return None;
    }
    let before_query = uri.split(['?', '#']).next()?;
    let Some((_, rest)) = before_query.split_once("://") else {
        return Some("");
    };

    let authority = rest.split('/').next()?.rsplit('@').next()?;
    let (host, port) = match authority.rsplit_once(':') {
        Some(parts) if !authority.ends_with(']') => parts,
        _ => (authority, ""),
    };
    let has_valid_escapes = rest.split('%').skip(1).all(|escape| {
        let digits = escape.bytes().take_while(u8::is_ascii_hexdigit);
        digits.count() >= 2
    });
    let has_valid_port = port.bytes().all(|byte| byte.is_ascii_digit());
    (is_domain(authority) && has_valid_port && has_valid_escapes).then_some(host)
}

/// Checks an extension of name constraints, and returns whether Go knows all their kinds.
pub(super) fn check_constraints(extension: &[u8]) -> Result<bool, Malformed> {
    let mut constraints = Vec::new();
    for permitted_or_excluded in Vec::<AnyRef<'_>>::from_der(extension)? {
        for subtree in elements(permitted_or_excluded)? {
            constraints.extend(elements(subtree)?.first().copied());
        }
    }
    if constraints.is_empty() || !constraints.iter().all(is_valid_constraint) {
        return malformed("its name constraints are empty or invalid");
    }

    let mut kinds = constraints.iter().map(|name| name.tag().octet());
    Ok(kinds.all(|kind| matches!(kind, EMAIL | HOST | URI | ADDRESS)))
}

fn is_valid_constraint(name: &AnyRef<'_>) -> bool {
    let text = String::from_utf8_lossy(name.value());
    match name.tag().octet() {
        // An address is followed by its mask.
        ADDRESS => matches!(name.value().len(), 8 | 32),
        EMAIL if text.contains('@') => is_email(&text),
        URI if is_address(&text) => false,
        EMAIL | HOST | URI => text != "." && is_domain(text.strip_prefix('.').unwrap_or(&text)),
        _ => true,
    }
}
