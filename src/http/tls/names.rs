//! Restricts valid certificates to a list of names (`--client-cert-allowed-hostname`,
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

/// An empty list allows every name.
#[derive(Debug)]
pub(super) struct AllowedNames {
    hosts: Vec<ServerName<'static>>,
    common_names: Vec<String>,
    /// Whether hosts were configured. If all of them are invalid, no certificate is accepted.
    has_hosts: bool,
}

impl AllowedNames {
    pub(super) fn new(hosts: &[String], common_names: &[String]) -> AllowedNames {
        let names = hosts.iter().cloned();
        AllowedNames {
            hosts: names
                .filter_map(|name| ServerName::try_from(name).ok())
                .collect(),
            common_names: common_names.to_vec(),
            has_hosts: !hosts.is_empty(),
        }
    }

    pub(super) fn check(&self, end_entity: &CertificateDer<'_>) -> Result<(), Error> {
        if !self.has_hosts && self.common_names.is_empty() {
            return Ok(());
        }
        let certificate =
            Certificate::from_der(end_entity).map_err(|_| rustls::CertificateError::BadEncoding)?;
        if self.has_host(end_entity) && self.allows_common_name(&certificate) {
            return Ok(());
        }
        Err(Rejection::NotAllowed {
            subject: rejection::subject(&certificate),
        }
        .into())
    }

    fn has_host(&self, end_entity: &CertificateDer<'_>) -> bool {
        if !self.has_hosts {
            return true;
        }
        // A certificate that rustls cannot parse has no host names.
        let Ok(certificate) = ParsedCertificate::try_from(end_entity) else {
            return false;
        };
        let mut hosts = self.hosts.iter();
        hosts.any(|name| verify_server_name(&certificate, name).is_ok())
    }

    fn allows_common_name(&self, certificate: &Certificate) -> bool {
        let shown = common_name_of(certificate);
        let mut allowed = self.common_names.iter();
        self.common_names.is_empty() || allowed.any(|name| Some(name) == shown.as_ref())
    }
}

/// The common name of a certificate, if it can be read and has one.
pub(super) fn common_name(end_entity: &CertificateDer<'_>) -> Option<String> {
    common_name_of(&Certificate::from_der(end_entity).ok()?)
}

/// If there are several, the last one counts, as in Go.
fn common_name_of(certificate: &Certificate) -> Option<String> {
    let subject = certificate.tbs_certificate.subject.0.iter();
    let attributes = subject.flat_map(|attributes| attributes.0.iter());
    let mut names = attributes.filter_map(|attribute| {
        let is_text = TEXTS.contains(&attribute.value.tag());
        let is_name = attribute.oid == COMMON_NAME && is_text;
        let text = is_name.then(|| attribute.value.value().to_vec())?;
        String::from_utf8(text).ok()
    });
    names.next_back()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::LazyLock;

    use rcgen::{CertificateParams, DnType, KeyPair};
    use rustls::pki_types::pem::PemObject as _;

    use super::super::version1;
    use super::*;
    use crate::fuzz::fuzz;

    #[test]
    fn common_names_are_found_and_garbage_has_none() {
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        let subject = &mut params.distinguished_name;
        subject.push(DnType::OrganizationName, "no name");
        subject.push(DnType::CommonName, "member one");
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let der = certificate.der();
        let is_allowed = |hosts: &[&str], names: &[&str], der: &CertificateDer<'_>| {
            let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            let (hosts, names): (Vec<String>, Vec<String>) = (owned(hosts), owned(names));
            AllowedNames::new(&hosts, &names).check(der).is_ok()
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
        }
        for byte in 0..der.len() {
            let mut broken = der.to_vec();
            broken[byte] ^= 0xff;
            is_allowed(&["a.example"], &["member one"], &broken.into());
        }
    }

    /// These functions parse certificates before their signature is verified.
    #[test]
    fn fuzzed_certificates_have_names_or_none() {
        static KNOWN: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
            let names = ["a.example", "*.b.example", "192.0.2.1", "2001:db8::1"];
            let named = names.map(str::to_owned).to_vec();
            let made = [named, Vec::new()].map(|names| {
                let mut params = CertificateParams::new(names).unwrap();
                let subject = &mut params.distinguished_name;
                subject.push(DnType::CommonName, "member one");
                let key = KeyPair::generate().unwrap();
                params.self_signed(&key).unwrap().der().to_vec()
            });
            let old = ["version-1-p256.pem", "version-1-rsa.pem"].map(|name| {
                let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/tls");
                let der = CertificateDer::from_pem_file(data.join(name)).unwrap();
                der.to_vec()
            });
            made.into_iter().chain(old).collect()
        });
        let allowed = AllowedNames::new(&["a.example".to_owned()], &["member one".to_owned()]);
        fuzz(&KNOWN, |der| {
            let der = CertificateDer::from(der);
            let _ = common_name(&der);
            let _ = allowed.check(&der);
            let _ = rejection::check_key(&der);
            let _ = version1::parse(&der);
            let unclear = Error::InvalidCertificate(rustls::CertificateError::BadEncoding);
            let _ = rejection::explain(unclear, &der, std::slice::from_ref(&der)).to_string();
            if let Ok(certificate) = Certificate::from_der(&der) {
                let _ = rejection::alternative_names(&certificate);
            }
        });
    }
}
