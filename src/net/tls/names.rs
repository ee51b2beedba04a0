//! The names in a certificate, and which hosts they match.
//!
//! The rules are those of Go's crypto/x509 (`VerifyHostname`). webpki's are made for the public web,
//! and refuse private names such as `*.etcd`.

use std::net::IpAddr;

use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::{Decode as _, Tag, Tagged as _};

use super::encoding::{Malformed, elements, malformed, text};
use super::name_syntax::{ADDRESS, EMAIL, HOST, URI, is_address, is_domain, is_email, uri_host};
use super::rejection;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// An error message lists at most this many names.
pub(super) const MAX_SHOWN_NAMES: usize = 20;

/// A certificate's subject alternative names (SAN).
#[derive(Default)]
pub(super) struct AlternativeNames {
    pub(super) hosts: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    emails: Vec<String>,
    uri_hosts: Vec<String>,
}

impl AlternativeNames {
    pub(super) fn decode(extension: &[u8]) -> Result<AlternativeNames, Malformed> {
        let mut names = AlternativeNames::default();
        for name in Vec::<AnyRef<'_>>::from_der(extension)? {
            let bytes = name.value();
            let text = String::from_utf8_lossy(bytes);
            match name.tag().octet() {
                EMAIL | HOST | URI if !bytes.is_ascii() => {
                    return malformed("an alternative name is not ASCII");
                }
                HOST => names.hosts.push(text.into()),
                EMAIL => names.emails.push(text.into()),
                URI => match uri_host(&text) {
                    Some(host) => names.uri_hosts.push(host.to_owned()),
                    None => return malformed(format!("{:?} is no URI", rejection::cut(&text))),
                },
                ADDRESS => names.addresses.push(address(bytes)?),
                _ => {}
            }
        }
        Ok(names)
    }

    /// Names of other kinds do not count.
    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
            && self.addresses.is_empty()
            && self.emails.is_empty()
            && self.uri_hosts.is_empty()
    }

    /// Below a CA with name constraints of any kind, each name must have a well-formed domain.
    pub(super) fn can_be_constrained(&self) -> bool {
        let is_named = |host: &String| !host.is_empty() && !is_address(host) && is_domain(host);
        self.hosts.iter().all(|host| is_domain(host))
            && self.emails.iter().all(|email| is_email(email))
            && self.uri_hosts.iter().all(is_named)
    }

    /// `host` is a name or an IP address.
    pub(super) fn include(&self, host: &str) -> bool {
        let in_brackets = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        match in_brackets.unwrap_or(host).parse::<IpAddr>() {
            Ok(address) => self.addresses.contains(&address.to_canonical()),
            Err(_) => self.hosts.iter().any(|own| matches(own, host)),
        }
    }

    /// The first hosts and addresses, for a message.
    pub(super) fn shown(&self) -> Vec<String> {
        let hosts = self.hosts.iter().map(|host| rejection::cut(host));
        let addresses = self.addresses.iter().map(ToString::to_string);
        hosts.chain(addresses).take(MAX_SHOWN_NAMES).collect()
    }
}

/// The last common name in a subject or issuer. All other attributes must be valid strings too.
pub(super) fn common_name(name: AnyRef<'_>) -> Result<String, Malformed> {
    let mut common_name = String::new();
    for set in elements(name)? {
        set.tag().assert_eq(Tag::Set)?;
        for attribute in elements(set)? {
            let [id, value]: [AnyRef<'_>; 2] = attribute.decode_as()?;
            let value = text(value)?;
            if id.value() == COMMON_NAME.as_bytes() {
                common_name = value;
            }
        }
    }
    Ok(common_name)
}

fn address(bytes: &[u8]) -> Result<IpAddr, Malformed> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    match v4.or(v6) {
        Ok(address) => Ok(address.to_canonical()),
        Err(_) => malformed(format!("an IP address has {} bytes", bytes.len())),
    }
}

/// A name matches itself, ignoring case. A well-formed host may also end with a dot, and its first
/// label matches `*`.
fn matches(own: &str, host: &str) -> bool {
    if own.eq_ignore_ascii_case(host) {
        return !matches!(host, "" | ".");
    }

    let host = host.strip_suffix('.').unwrap_or(host);
    if !host.split('.').all(is_label) {
        return false;
    }
    match (own.strip_prefix("*."), host.split_once('.')) {
        (Some(own_domain), Some((_, domain))) => own_domain.eq_ignore_ascii_case(domain),
        _ => own.eq_ignore_ascii_case(host),
    }
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use rcgen::{DnType, KeyPair};
    use rustls::pki_types::{CertificateDer, UnixTime};

    use super::super::purpose::Purpose;
    use super::super::terms::Terms;
    use super::super::tests::{certificate_of, params};
    use super::super::version1;
    use super::*;
    use crate::fuzz::fuzz;

    fn certificate(hosts: &[&str]) -> CertificateDer<'static> {
        let (mut params, key) = (params("member one", hosts), KeyPair::generate().unwrap());
        let subject = &mut params.distinguished_name;
        subject.push(DnType::OrganizationName, "no name");
        params.self_signed(&key).unwrap().into()
    }

    #[test]
    fn common_names_are_found_and_garbage_has_none() {
        let der = &certificate(&["a.example"]);
        let is_allowed = |hosts: &[&str], names: &[&str], der: &CertificateDer<'_>| {
            let owned = |names: &[&str]| Vec::from_iter(names.iter().map(ToString::to_string));
            Terms::read(der)
                .is_ok_and(|terms| terms.check_allowed(&owned(hosts), &owned(names)).is_ok())
        };
        assert_eq!(Terms::read(der).unwrap().common_name, "member one");
        assert!(is_allowed(&[], &[], der));
        assert!(is_allowed(&[], &["another", "member one"], der));
        assert!(!is_allowed(&[], &["no name"], der));
        assert!(is_allowed(&["a.example"], &["member one"], der));
        assert!(!is_allowed(&["b.example"], &["member one"], der));
        assert!(!is_allowed(&["no name at all"], &[], der));
        for end in 0..der.len() {
            let cut = CertificateDer::from(&der[..end]);
            assert!(!is_allowed(&[], &["member one"], &cut), "{end}");
            let mut broken = der.to_vec();
            broken[end] ^= 0xff;
            is_allowed(&["a.example"], &["member one"], &broken.into());
        }
    }

    #[test]
    fn a_wildcard_stands_for_the_first_label_of_any_domain() {
        for (own, host, expected) in [
            ("*.etcd", "Etcd-0.ETCD.", true),
            ("*.etcd", "*.etcd", true),
            ("*.etcd", "a.b.etcd", false),
            ("*.etcd", "etcd", false),
            ("*.etcd", ".etcd", false),
            ("*", "etcd", false),
            ("a*.etcd", "ab.etcd", false),
            ("a.*.etcd", "a.b.etcd", false),
            ("etcd.1", "etcd.1", true),
            ("etcd.", "etcd", false),
            ("", "", false),
        ] {
            assert_eq!(matches(own, host), expected, "{own} {host}");
        }
    }

    /// The fuzzed functions see untrusted input, because they run before the signature check.
    #[test]
    fn fuzzed_certificates_cause_no_panic() {
        let known = [
            certificate(&["a.example", "*.b.example", "192.0.2.1", "2001:db8::1"]),
            certificate(&[]),
            certificate_of("version-1-p256"),
            certificate_of("version-1-rsa"),
        ];
        fuzz(Vec::from(known).leak(), |der| {
            let der = CertificateDer::from(der);
            let _ = rejection::check_key(&der);
            let _ = version1::parse(&der);
            let _ = rejection::find_cause(&der, std::slice::from_ref(&der));
            if let Ok(terms) = Terms::read(&der) {
                let _ = terms.check_signing(Purpose::Client, UnixTime::now(), 1);
                let _ = terms.check_host("a.example");
            }
        });
    }
}
