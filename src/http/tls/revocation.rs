//! Certificate revocation lists (`--client-crl-file`, `--peer-crl-file`).
//!
//! A file holds one list in DER, which etcd reads too, or any number in PEM. As in etcd
//! (client/pkg/transport/listener_tls.go, `checkCRL`), every presented certificate is looked up
//! by serial number. The list's signature and expiry are not checked: the operator controls the
//! file, and a list can only reject certificates. With several lists, only those of the
//! certificate's issuer apply, because authorities may use the same serial numbers.
//!
//! A file without a list, or with a damaged one, is an error.

use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::{self, PemObject};
use x509_cert::crl::{CertificateList, TbsCertList};
use x509_cert::der::Decode;

use super::rejection::{self, Rejection};
use super::{TlsError, unreadable};

#[derive(Debug)]
pub(super) struct RevocationLists(Vec<TbsCertList>);

impl RevocationLists {
    pub(super) fn read(path: &Path) -> Result<RevocationLists, TlsError> {
        let bytes = std::fs::read(path).map_err(pem::Error::Io);
        let lists = parse(&bytes.map_err(unreadable(path))?);
        let path = path.to_owned();
        lists.map_err(|problem| TlsError::RevocationList { path, problem })
    }

    /// Refuses a revoked certificate.
    pub(super) fn check(&self, der: &[u8]) -> Result<(), rustls::Error> {
        let certificate = rejection::parse(der)?;
        let signed = &certificate.tbs_certificate;
        let serial = without_zeros(signed.serial_number.as_bytes());
        let applies = |list: &&TbsCertList| self.0.len() == 1 || list.issuer == signed.issuer;
        let lists = self.0.iter().filter(applies);
        let mut revoked = lists.flat_map(|list| &list.revoked_certificates).flatten();
        if revoked.any(|entry| without_zeros(entry.serial_number.as_bytes()) == serial) {
            let problem = format!("is revoked, serial number {}", rejection::serial(serial));
            return Err(Rejection::of(&certificate, &problem).into());
        }
        Ok(())
    }
}

fn parse(bytes: &[u8]) -> Result<RevocationLists, String> {
    let list = |der: &[u8]| CertificateList::from_der(der).map(|list| list.tbs_cert_list);
    let not_der = match list(bytes) {
        Ok(list) => return Ok(RevocationLists(vec![list])),
        Err(_) if bytes.is_empty() => return Err("the file is empty".to_owned()),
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
    Ok(RevocationLists(lists))
}

fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}
