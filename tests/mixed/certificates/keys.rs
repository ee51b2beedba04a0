//! The keys that sign certificates and handshakes.
//!
//! They come from `openssl`, which also supports the keys and hashes that rustls refuses. All
//! certificates with the same kind of key share one key.

use std::collections::BTreeMap;
use std::fs;

use parking_lot::Mutex;
use rcgen::SigningKey as _;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use super::der::{Der, INTEGER, group, null, oid, sequence, value};
use crate::support::child::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// ECDSA on the NIST curve with this many bits.
    Ecdsa(u16),
    Rsa(u16),
    Ed25519,
}

/// How a key signs. The number names the hash, such as 256 for SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Digest {
    Sha(u16),
    /// RSA-PSS, with a salt as long as the hash.
    Pss(u16),
}

#[derive(Clone)]
pub struct Pair {
    pub private_pem: String,
    pub public: Der,
}

impl Key {
    pub fn pair(self) -> Pair {
        static PAIRS: Mutex<BTreeMap<Key, Pair>> = Mutex::new(BTreeMap::new());
        let mut pairs = PAIRS.lock();
        pairs.entry(self).or_insert_with(|| self.generate()).clone()
    }

    pub fn signature(self, digest: Digest, message: &[u8]) -> Vec<u8> {
        let pem = self.pair().private_pem;
        let command = match (self, digest) {
            // Nearly all signatures take this path, which starts no process.
            (Key::Ecdsa(256), Digest::Sha(256)) | (Key::Ed25519, _) => {
                let key = rcgen::KeyPair::from_pem(&pem).unwrap();
                return key.sign(message).unwrap();
            }
            (_, Digest::Sha(hash)) => format!("dgst -sha{hash} -sign key message"),
            (_, Digest::Pss(hash)) => format!(
                "dgst -sha{hash} -sign key -sigopt rsa_padding_mode:pss \
                 -sigopt rsa_pss_saltlen:digest message"
            ),
        };
        openssl(&command, &[("key", pem.as_bytes()), ("message", message)])
    }

    /// The identifier of a signature in a certificate (RFC 4055, 5758 and 8410).
    pub fn identifier(self, digest: Digest) -> Der {
        let rsa = |last: u16, more| sequence(&[oid(&format!("1.2.840.113549.1.1.{last}")), more]);
        let ecdsa = |last: &str| sequence(&[oid(&format!("1.2.840.10045.4.{last}"))]);
        // SHA-256, SHA-384 and SHA-512 always have consecutive numbers.
        let position = |hash: u16| (hash - 256) / 128;
        match (self, digest) {
            (Key::Ed25519, _) => sequence(&[oid("1.3.101.112")]),
            (Key::Ecdsa(_), Digest::Sha(1)) => ecdsa("1"),
            (Key::Ecdsa(_), Digest::Sha(hash)) => ecdsa(&format!("3.{}", 2 + position(hash))),
            (Key::Rsa(_), Digest::Sha(1)) => rsa(5, null()),
            (Key::Rsa(_), Digest::Sha(hash)) => rsa(11 + position(hash), null()),
            (_, Digest::Pss(hash)) => {
                let id = format!("2.16.840.1.101.3.4.2.{}", 1 + position(hash));
                let function = || sequence(&[oid(&id), null()]);
                let mask = group(1, &[rsa(8, function())]);
                let salt = group(2, &[value(INTEGER, [u8::try_from(hash / 8).unwrap()])]);
                rsa(10, sequence(&[group(0, &[function()]), mask, salt]))
            }
        }
    }

    fn generate(self) -> Pair {
        let algorithm = match self {
            Key::Ecdsa(bits) => format!("EC -pkeyopt ec_paramgen_curve:P-{bits}"),
            Key::Rsa(bits) => format!("RSA -pkeyopt rsa_keygen_bits:{bits}"),
            Key::Ed25519 => "ED25519".to_owned(),
        };
        let private = openssl(&format!("genpkey -algorithm {algorithm}"), &[]);
        Pair {
            public: openssl("pkey -in key -pubout -outform DER", &[("key", &private)]),
            private_pem: String::from_utf8(private).unwrap(),
        }
    }

    fn handshake_scheme(self) -> (SignatureScheme, Digest) {
        match self {
            Key::Ecdsa(384) => (SignatureScheme::ECDSA_NISTP384_SHA384, Digest::Sha(384)),
            Key::Ecdsa(521) => (SignatureScheme::ECDSA_NISTP521_SHA512, Digest::Sha(512)),
            Key::Ecdsa(_) => (SignatureScheme::ECDSA_NISTP256_SHA256, Digest::Sha(256)),
            Key::Rsa(_) => (SignatureScheme::RSA_PSS_SHA256, Digest::Pss(256)),
            Key::Ed25519 => (SignatureScheme::ED25519, Digest::Sha(512)),
        }
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, _offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(*self))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self {
            Key::Ecdsa(_) => SignatureAlgorithm::ECDSA,
            Key::Rsa(_) => SignatureAlgorithm::RSA,
            Key::Ed25519 => SignatureAlgorithm::ED25519,
        }
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(self.signature(self.handshake_scheme().1, message))
    }

    fn scheme(&self) -> SignatureScheme {
        self.handshake_scheme().0
    }
}

/// Runs `openssl` in a folder with these files, and returns its output.
fn openssl(words: &str, files: &[(&str, &[u8])]) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files {
        fs::write(folder.path().join(name), content).unwrap();
    }
    let mut command = Command::new("openssl");
    command.args(words.split(' ')).current_dir(&folder);
    let output = command.output().expect("openssl is installed");
    assert!(output.status.success(), "openssl {words}: {output:?}");
    output.stdout
}
