//! Checks the extended key usage of certificates.
//!
//! As in etcd (Go's crypto/x509), `anyExtendedKeyUsage` allows every purpose, which webpki's own
//! validator does not accept.

use std::fmt;

use webpki::{
    ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext,
};
use x509_cert::der::asn1::ObjectIdentifier;

// RFC 5280, section 4.2.1.12.
const ANY: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const SERVER: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

/// The side of a connection that presents the certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

impl Purpose {
    /// A certificate without extended key usages allows every purpose.
    pub(super) fn is_allowed_by(self, usages: &[impl AsRef<[u8]>]) -> bool {
        let is_present =
            |own: &ObjectIdentifier| usages.iter().any(|it| it.as_ref() == own.as_bytes());
        usages.is_empty() || self.usages().iter().any(is_present)
    }

    /// The extended key usage, as openssl names it.
    pub(super) fn usage_name(self) -> &'static str {
        match self {
            Purpose::Client => "clientAuth",
            Purpose::Server => "serverAuth",
        }
    }

    fn usages(self) -> [ObjectIdentifier; 2] {
        match self {
            Purpose::Client => [CLIENT, ANY],
            Purpose::Server => [SERVER, ANY],
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Purpose::Client => "clients",
            Purpose::Server => "servers",
        })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, present: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let present = present.collect::<Result<Vec<_>, _>>()?;
        let is_present =
            |usage: &ObjectIdentifier| present.contains(&KeyPurposeId::new(usage.as_bytes()));
        if present.is_empty() || self.usages().iter().any(is_present) {
            return Ok(());
        }
        let context = RequiredEkuNotFoundContext {
            required: match self {
                Purpose::Client => KeyUsage::client_auth(),
                Purpose::Server => KeyUsage::server_auth(),
            },
            present: present.iter().map(KeyPurposeId::to_decoded_oid).collect(),
        };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}
