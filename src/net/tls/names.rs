//! Accepts only certificates that have an allowed name (`--client-cert-allowed-hostname`,
//! `--peer-cert-allowed-cn`).

use rustls::Error;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Tag, Tagged};

use super::rejection::{self, Rejection};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The ASN.1 string types that are valid UTF-8.
const TEXTS: [Tag; 3] = [Tag::Utf8String, Tag::PrintableString, Tag::Ia5String];

/// Requires the certificate to have a host name from `hosts` and a common name from `names`. An
/// empty list allows any name.
pub(super) fn check(
    der: &CertificateDer<'_>,
    hosts: &[String],
    names: &[String],
) -> Result<(), Error> {
    // A certificate that rustls cannot parse has no host names.
    let has_host = |host: &String| {
        let host = ServerName::try_from(&**host);
        let parsed = (ParsedCertificate::try_from(der), host);
        matches!(parsed, (Ok(own), Ok(host)) if verify_server_name(&own, &host).is_ok())
    };
    if hosts.is_empty() && names.is_empty() {
        return Ok(());
    }
    let certificate = rejection::parse(der)?;
    let has_name = names.is_empty() || common_name(der).is_some_and(|own| names.contains(&own));
    if has_name && (hosts.is_empty() || hosts.iter().any(has_host)) {
        return Ok(());
    }
    Err(Rejection::of(&certificate, "has no allowed common name (CN) or host name").into())
}

/// The common name of a certificate. If there are several, the last one counts, as in Go.
pub(super) fn common_name(der: &CertificateDer<'_>) -> Option<String> {
    let subject = Certificate::from_der(der).ok()?.tbs_certificate.subject;
    let attributes = subject.0.iter().flat_map(|attributes| attributes.0.iter());
    attributes
        .filter(|each| each.oid == COMMON_NAME && TEXTS.contains(&each.value.tag()))
        .filter_map(|name| String::from_utf8(name.value.value().to_vec()).ok())
        .next_back()
}

#[cfg(test)]
mod tests {
    use rcgen::{DnType, KeyPair};
    use rustls::pki_types::UnixTime;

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
            check(der, &owned(hosts), &owned(names)).is_ok()
        };
        assert_eq!(common_name(der).as_deref(), Some("member one"));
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
            let _ = common_name(&der);
            let _ = check(&der, &["a.example".into()], &["member one".into()]);
            let _ = rejection::check_key(&der);
            let _ = version1::parse(&der);
            let _ = rejection::find_cause(&der, std::slice::from_ref(&der));
            if let Ok(terms) = Terms::read(&der) {
                let _ = terms.check_signing(Purpose::Client, UnixTime::now(), 1);
            }
            if let Ok(certificate) = Certificate::from_der(&der) {
                let _ = rejection::alternative_names(&certificate);
            }
        });
    }
}
