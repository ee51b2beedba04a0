//! Self-signed certificates (`--auto-tls`, `--peer-auto-tls`).
//!
//! They protect against eavesdropping, but prove no identity. As in etcd
//! (client/pkg/transport/listener.go, `SelfCert`), they name the listen hosts and are created
//! once: existing files are used even after they expire. Unlike etcd, we write the files
//! atomically and use the curve P-256, because BoringSSL and gRPC's C core reject P-521.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use thiserror::Error;
use tracing::warn;

/// A year, as etcd counts it.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelfMade {
    pub directory: PathBuf,
    pub hosts: Vec<String>,
    pub validity_years: u32,
}

#[derive(Debug, Error)]
pub enum SelfMadeError {
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot generate a self-signed certificate: {0}")]
    Make(#[from] rcgen::Error),
}

impl SelfMade {
    /// Keeps the expiry year within four digits (RFC 5280, section 4.1.2.5).
    pub const MAX_VALIDITY_YEARS: u32 = 1000;

    pub fn cert_file(&self) -> PathBuf {
        self.directory.join("cert.pem")
    }

    pub fn key_file(&self) -> PathBuf {
        self.directory.join("key.pem")
    }

    pub fn make_if_missing(&self) -> Result<(), SelfMadeError> {
        let (cert_file, key_file) = (self.cert_file(), self.key_file());
        if cert_file.exists() && key_file.exists() {
            return Ok(());
        }
        let not_after = SystemTime::now() + self.validity_years * YEAR;
        let (certificate, key) = self.make(not_after)?;
        let written = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)
            // Remove both old files first, so that a crash cannot leave a mismatched pair.
            .and_then(|()| remove(&cert_file))
            .and_then(|()| remove(&key_file))
            .and_then(|()| write(&key_file, &key, 0o600))
            .and_then(|()| write(&cert_file, &certificate, 0o644));
        written.map_err(|source| SelfMadeError::Write {
            path: self.directory.clone(),
            source,
        })?;
        warn!(
            file = %cert_file.display(),
            years = self.validity_years,
            "generated a self-signed certificate; no CA has signed it, and it is not renewed \
             automatically"
        );
        Ok(())
    }

    /// A certificate and its key, in PEM.
    fn make(&self, not_after: SystemTime) -> Result<(String, String), rcgen::Error> {
        let mut params = CertificateParams::new(self.hosts.clone())?;
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "etcd");
        params.not_before = SystemTime::now().into();
        params.not_after = not_after.into();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
            KeyUsagePurpose::CrlSign,
        ];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Writes a temporary file and renames it, so that readers never see a partial file.
fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    remove(&new)?;
    let mut options = OpenOptions::new();
    let mut file: File = options.create_new(true).write(true).mode(mode).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use x509_cert::Certificate;
    use x509_cert::der::Decode;
    use x509_cert::ext::pkix::{ExtendedKeyUsage, KeyUsage};

    use super::super::purpose::Purpose;
    use super::super::terms::Terms;
    use super::*;

    #[test]
    fn a_pair_is_made_once_as_etcd_makes_it() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = ["127.0.0.1", "::1", "localhost"].map(str::to_owned);
        let mut made = SelfMade {
            directory: dir.path().join("fixtures/client"),
            hosts: hosts.to_vec(),
            validity_years: 3,
        };
        made.make_if_missing().unwrap();
        let der = CertificateDer::from_pem_file(made.cert_file()).unwrap();
        let certificate = Certificate::from_der(&der).unwrap();
        let own = &certificate.tbs_certificate;
        assert_eq!(own.subject.to_string(), "O=etcd");
        let terms = Terms::read(&der).unwrap();
        assert!(terms.is_authority);
        let usage = own.get::<KeyUsage>().unwrap().unwrap().1;
        assert!(usage.digital_signature() && usage.key_encipherment() && usage.crl_sign());
        assert!(!usage.key_cert_sign());
        let ExtendedKeyUsage(usages) = own.get().unwrap().unwrap().1;
        assert!(Purpose::Server.is_allowed_by(&usages));
        assert!(!Purpose::Client.is_allowed_by(&usages));
        let (addresses, names) = (terms.names.addresses, terms.names.hosts);
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!((&addresses[..], &names[..]), hosts.split_at(2));
        let validity = &own.validity;
        let (from, to) = (&validity.not_before, &validity.not_after);
        let seconds = to.to_unix_duration() - from.to_unix_duration();
        assert!((3 * 365 * 86400 - 5..=3 * 365 * 86400).contains(&seconds.as_secs()));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&made.key_file()), 0o600);
        assert_eq!(mode(&made.directory), 0o700);

        let cert_file = made.cert_file();
        let read = || fs::read(&cert_file).unwrap();
        let first = read();
        made.make_if_missing().unwrap();
        assert_eq!(read(), first, "the files are reused");
        fs::remove_file(made.key_file()).unwrap();
        made.validity_years = SelfMade::MAX_VALIDITY_YEARS;
        made.make_if_missing().unwrap();
        assert_ne!(read(), first, "both files are replaced");
    }
}
