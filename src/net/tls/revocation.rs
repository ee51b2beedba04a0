//! Certificate revocation lists (`--client-crl-file`, `--peer-crl-file`).
//!
//! A file holds either one DER list (etcd's format) or any number of PEM lists. As in etcd
//! (client/pkg/transport/listener_tls.go, `checkCRL`), every presented certificate is looked up by
//! serial number. The list's signature and expiry are not checked: the operator controls the file,
//! and a list can only reject certificates. If the file has several lists, a certificate is checked
//! only against its issuer's lists, because different authorities may use the same serial numbers.
//!
//! A file without a list, or with a damaged one, is an error.

use std::collections::HashSet;
use std::path::Path;

use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::name::Name;

use super::pem::{self, PemFile};
use super::terms::Terms;
use super::{TlsError, rejection};

/// For each list: its issuer and the revoked serial numbers, stripped of leading zeros.
#[derive(Debug)]
pub(super) struct RevocationLists(Vec<(Name, HashSet<Vec<u8>>)>);

impl RevocationLists {
    pub(super) fn read(path: &Path) -> Result<RevocationLists, TlsError> {
        let lists = parse(&pem::read_bytes(path)?);
        let path = path.to_owned();
        lists.map_err(|problem| TlsError::RevocationList { path, problem })
    }

    pub(super) fn check(&self, der: &[u8]) -> Result<(), rustls::Error> {
        let terms = Terms::read(der)?;
        let serial = without_zeros(&terms.serial);
        let may_be_issuer = |name| terms.issuer.as_ref().is_none_or(|own| own == name);
        let mut listing = self
            .0
            .iter()
            .filter(|(_, revoked)| revoked.contains(serial));
        if listing.any(|(issuer, _)| self.0.len() == 1 || may_be_issuer(issuer)) {
            let problem = format!("is revoked, serial number {}", rejection::serial(serial));
            return Err(terms.rejection(&problem).into());
        }
        Ok(())
    }
}

fn parse(bytes: &[u8]) -> Result<RevocationLists, String> {
    let not_der = match list(bytes) {
        Ok(list) => return Ok(RevocationLists(vec![list])),
        Err(_) if bytes.is_empty() => return Err("the file is empty".to_owned()),
        Err(problem) => problem,
    };

    // Skipping a damaged list would admit the certificates that it revokes.
    let file = PemFile::parse(bytes);
    if let Some(label) = file.damaged.first() {
        return Err(format!(
            "as PEM: the block {label:?} is cut off, or is not valid base64"
        ));
    }

    let mut lists = Vec::new();
    for block in file.blocks {
        match list(&block.der) {
            Ok(list) => lists.push(list),
            Err(problem) if block.label.contains("CRL") => {
                return Err(format!("as PEM: {problem}"));
            }
            // The file may also hold the CA's certificate.
            Err(_) => {}
        }
    }
    if lists.is_empty() {
        return Err(format!("as PEM: no block has a CRL; as DER: {not_der}"));
    }
    Ok(RevocationLists(lists))
}

fn list(der: &[u8]) -> x509_cert::der::Result<(Name, HashSet<Vec<u8>>)> {
    let list = CertificateList::from_der(der)?.tbs_cert_list;
    let revoked = list.revoked_certificates.iter().flatten();
    let serials = revoked.map(|entry| without_zeros(entry.serial_number.as_bytes()).to_vec());
    Ok((list.issuer, serials.collect()))
}

fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}
