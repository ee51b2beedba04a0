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
    hosts: Vec<String>,
    common_names: Vec<String>,
}

impl AllowedNames {
    pub(super) fn new(hosts: &[String], common_names: &[String]) -> AllowedNames {
        AllowedNames {
            hosts: hosts.to_vec(),
            common_names: common_names.to_vec(),
        }
    }

    pub(super) fn check(&self, end_entity: &CertificateDer<'_>) -> Result<(), Error> {
        if self.hosts.is_empty() && self.common_names.is_empty() {
            return Ok(());
        }
        let certificate =
            Certificate::from_der(end_entity).map_err(|_| rustls::CertificateError::BadEncoding)?;
        if self.has_host(end_entity) && self.allows_common_name(&certificate) {
            return Ok(());
        }
        let subject = rejection::subject(&certificate);
        Err(Rejection::NotAllowed { subject }.into())
    }

    fn has_host(&self, end_entity: &CertificateDer<'_>) -> bool {
        if self.hosts.is_empty() {
            return true;
        }
        // A certificate that rustls cannot parse has no host names.
        let Ok(certificate) = ParsedCertificate::try_from(end_entity) else {
            return false;
        };
        let hosts = self.hosts.iter().map(String::as_str);
        let mut names = hosts.flat_map(ServerName::try_from);
        names.any(|name| verify_server_name(&certificate, &name).is_ok())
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

    use rcgen::{DnType, KeyPair};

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
        let known = [
            certificate(&["a.example", "*.b.example", "192.0.2.1", "2001:db8::1"]),
            certificate(&[]),
            certificate_of("version-1-p256"),
            certificate_of("version-1-rsa"),
        ];
        let allowed = AllowedNames::new(&["a.example".to_owned()], &["member one".to_owned()]);
        fuzz(Vec::from(known).leak(), |der| {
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
