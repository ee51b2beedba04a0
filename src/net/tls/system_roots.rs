//! The system's CAs. They verify a dialled server if no CA file is given, and never a caller.
//!
//! As in Go, they come from one bundle and from some folders. `SSL_CERT_FILE` replaces only the bundle,
//! and `SSL_CERT_DIR` only the folders. The library's own search would drop both for either variable.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls_native_certs::load_certs_from_paths;

/// The first one that exists is used.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

const FOLDERS: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

static OF_THIS_PROCESS: LazyLock<Mutex<SystemRoots>> =
    LazyLock::new(|| Mutex::new(SystemRoots::named_by(|name| env::var_os(name))));

/// Where the system's CAs are.
#[derive(Clone)]
pub(crate) struct SystemRoots {
    bundles: Vec<PathBuf>,
    folders: Vec<PathBuf>,
}

impl SystemRoots {
    /// `variable` looks up an environment variable.
    pub(crate) fn named_by(variable: impl Fn(&str) -> Option<OsString>) -> SystemRoots {
        let variable = |name| variable(name).filter(|value| !value.is_empty());
        let bundles = match variable("SSL_CERT_FILE") {
            Some(file) => vec![file.into()],
            None => BUNDLES.map(PathBuf::from).into(),
        };
        let folders = variable("SSL_CERT_DIR").unwrap_or(FOLDERS.into());
        let folders = env::split_paths(&folders).collect();
        SystemRoots { bundles, folders }
    }

    /// Makes all later handshakes of this process use these CAs, so that it can act for another process.
    pub(crate) fn adopt(self) {
        *OF_THIS_PROCESS.lock() = self;
    }

    pub(super) fn current() -> SystemRoots {
        OF_THIS_PROCESS.lock().clone()
    }

    /// Skips what cannot be read, because the folders often hold other users' keys as well.
    pub(super) fn read(&self) -> Vec<CertificateDer<'static>> {
        let bundle = self.bundles.iter().find(|file| file.exists());
        let in_bundle = load_certs_from_paths(bundle.map(PathBuf::as_path), None);
        let in_folders = self
            .folders
            .iter()
            .map(|folder| load_certs_from_paths(None, Some(folder)));

        let mut certificates = Vec::new();
        for found in in_folders.chain([in_bundle]) {
            for error in found.errors {
                tracing::debug!(%error, "skipped a file of the system's CAs");
            }
            certificates.extend(found.certs);
        }
        certificates.sort_by(|one, other| one[..].cmp(&other[..]));
        certificates.dedup();
        certificates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_replaces_only_its_own_default() {
        let with = |set: &str| SystemRoots::named_by(|name| (name == set).then(|| "a:b".into()));

        let roots = with("SSL_CERT_FILE");
        assert_eq!(roots.bundles, [PathBuf::from("a:b")]);
        assert_eq!(roots.folders, with("").folders);

        let roots = with("SSL_CERT_DIR");
        assert_eq!(roots.bundles, with("").bundles);
        assert_eq!(roots.folders, ["a", "b"].map(PathBuf::from));
    }
}
