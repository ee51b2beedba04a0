//! Certificate revocation lists (`--client-crl-file`, `--peer-crl-file`).
//!
//! A file holds one list in DER, which etcd reads too, or any number in PEM. As in etcd
//! (client/pkg/transport/listener_tls.go, `checkCRL`), every presented certificate is looked up
//! by serial number. The list's signature and expiry are not checked: the operator controls the
//! file, and a list can only reject certificates. With several lists, only those of the
//! certificate's issuer apply, because authorities may use the same serial numbers.
//!
//! A file without a list, or with a damaged one, is an error.

use std::collections::HashSet;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::Certificate;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::name::Name;

use super::TlsError;
use super::rejection::{self, Rejection};

#[derive(Debug)]
pub(super) struct RevocationLists {
    lists: Vec<RevocationList>,
}

#[derive(Debug)]
struct RevocationList {
    issuer: Name,
    /// Without leading zeros.
    serials: HashSet<Vec<u8>>,
}

impl RevocationLists {
    pub(super) fn read(path: &Path) -> Result<RevocationLists, TlsError> {
        let bytes = std::fs::read(path).map_err(|source| TlsError::File {
            path: path.to_owned(),
            source: rustls::pki_types::pem::Error::Io(source),
        })?;
        parse(&bytes).map_err(|problem| TlsError::RevocationList {
            path: path.to_owned(),
            problem,
        })
    }

    /// Refuses a chain with a revoked certificate.
    pub(super) fn check<'a>(
        &self,
        chain: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<(), rustls::Error> {
        for der in chain {
            let Ok(certificate) = Certificate::from_der(der) else {
                return Err(rustls::CertificateError::BadEncoding.into());
            };
            let signed = &certificate.tbs_certificate;
            let serial = without_zeros(signed.serial_number.as_bytes());
            let is_only = self.lists.len() == 1;
            let mut lists = self.lists.iter();
            if lists.any(|list| {
                (is_only || list.issuer == signed.issuer) && list.serials.contains(serial)
            }) {
                return Err(Rejection::Revoked {
                    subject: rejection::subject(&certificate),
                    serial: rejection::serial(serial),
                }
                .into());
            }
        }
        Ok(())
    }
}

fn parse(bytes: &[u8]) -> Result<RevocationLists, String> {
    if bytes.is_empty() {
        return Err("the file is empty".to_owned());
    }
    let not_der = match list(bytes) {
        Ok(list) => return Ok(RevocationLists { lists: vec![list] }),
        Err(problem) => problem,
    };
    let mut lists = Vec::new();
    for section in CertificateRevocationListDer::pem_slice_iter(bytes) {
        let section = section.map_err(|error| format!("as PEM: {error}"))?;
        lists.push(list(&section).map_err(|problem| format!("as PEM: {problem}"))?);
    }
    if lists.is_empty() {
        return Err(format!("as PEM: no section X509 CRL; as DER: {not_der}"));
    }
    Ok(RevocationLists { lists })
}

fn list(der: &[u8]) -> Result<RevocationList, String> {
    let list = CertificateList::from_der(der).map_err(|error| error.to_string())?;
    let list = list.tbs_cert_list;
    let revoked = list.revoked_certificates.unwrap_or_default().into_iter();
    Ok(RevocationList {
        issuer: list.issuer,
        serials: revoked
            .map(|revoked| without_zeros(revoked.serial_number.as_bytes()).to_vec())
            .collect(),
    })
}

fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}
