//! Certificates of X.509 versions 1 and 2. A bare `openssl x509 -req` creates them, and rustls
//! cannot parse them.
//!
//! They have no extensions, so no alternative names, purpose or constraints. As in etcd (Go's
//! crypto/x509), a client may present one that a configured authority has signed directly. An
//! intermediate must be version 3, because it needs CA:TRUE.
//!
//! This file checks the validity period, the issuer and its right to sign for clients. webpki
//! verifies the signature with the authority's raw public key.

use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, ProtocolVersion};
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Encode, SliceReader};
use x509_cert::ext::pkix::{KeyUsage, NameConstraints};
use x509_cert::{Certificate, Version};

use super::authorities::{Authorities, is_valid_at};
use super::purpose::Purpose;
use super::rejection::{self, Rejection};

/// Parses a certificate of version 1 or 2, and returns `None` for others.
pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Certificate> {
    let certificate = Certificate::from_der(der).ok()?;
    let signed = &certificate.tbs_certificate;
    let is_old = signed.version != Version::V3 && signed.extensions.is_none();
    is_old.then_some(certificate)
}

/// Verifies that the certificate is valid at `now` and signed by one of `authorities`.
pub(super) fn verify(
    certificate: &Certificate,
    authorities: &Authorities,
    now: UnixTime,
) -> Result<(), Error> {
    let signed = &certificate.tbs_certificate;
    if !is_valid_at(&signed.validity, now) {
        let seconds = Duration::from_secs(now.as_secs());
        return Err(
            match seconds < signed.validity.not_before.to_unix_duration() {
                true => CertificateError::NotValidYet.into(),
                false => CertificateError::Expired.into(),
            },
        );
    }
    let mut problem = None;
    for der in &authorities.certificates {
        let Ok(authority) = Certificate::from_der(der) else {
            continue;
        };
        if authority.tbs_certificate.subject != signed.issuer {
            continue;
        }
        if !may_sign(&authority, now) {
            problem = Some("is signed by an authority that may not sign for clients, or not now");
            continue;
        }
        if has_signed(&authority, certificate, &authorities.algorithms) {
            return Ok(());
        }
        problem = Some("has a signature that is not its authority's, or of an unknown kind");
    }
    match problem {
        None => Err(CertificateError::UnknownIssuer.into()),
        Some(problem) => Err(Rejection::unusable(certificate, problem.to_owned()).into()),
    }
}

/// Whether an authority may sign client certificates. It must have no name constraints, since
/// an old certificate has no names to check them against.
fn may_sign(authority: &Certificate, now: UnixTime) -> bool {
    let own = &authority.tbs_certificate;
    let is_authority = match own.version {
        Version::V3 => rejection::is_authority(authority),
        // Old versions have no CA flag, so being in the CA file is enough.
        _ => true,
    };
    let signs = match own.get::<KeyUsage>() {
        Ok(Some((_, usage))) => usage.key_cert_sign(),
        Ok(None) => true,
        Err(_) => false,
    };
    let is_unconstrained = matches!(own.get::<NameConstraints>(), Ok(None));
    is_authority
        && signs
        && is_unconstrained
        && Purpose::Client.is_allowed_by(authority)
        && is_valid_at(&own.validity, now)
}

fn has_signed(
    authority: &Certificate,
    certificate: &Certificate,
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    let signed = &certificate.tbs_certificate;
    if certificate.signature_algorithm != signed.signature {
        return false;
    }
    let key = authority.tbs_certificate.subject_public_key_info.to_der();
    let (Ok(key), Ok(message)) = (key, signed.to_der()) else {
        return false;
    };
    let key = SubjectPublicKeyInfoDer::from(key);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else {
        return false;
    };
    let Some(signature) = certificate.signature.as_bytes() else {
        return false;
    };
    // Algorithms can share an identifier and differ in curve or PSS parameters, so try each.
    let mut candidates = algorithms.all.iter().filter(|algorithm| {
        let identifier = algorithm.signature_alg_id();
        let first = SliceReader::new(&identifier)
            .and_then(|mut reader| ObjectIdentifier::decode(&mut reader));
        first == Ok(certificate.signature_algorithm.oid)
    });
    candidates.any(|algorithm| {
        key.verify_signature(*algorithm, &message, signature)
            .is_ok()
    })
}

/// Verifies a handshake signature against a certificate of any version.
pub(super) fn verify_handshake(
    version: ProtocolVersion,
    message: &[u8],
    der: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(certificate) = parse(der) else {
        return match version {
            ProtocolVersion::TLSv1_3 => verify_tls13_signature(message, der, signature, algorithms),
            _ => verify_tls12_signature(message, der, signature, algorithms),
        };
    };
    let spki = certificate.tbs_certificate.subject_public_key_info.to_der();
    let spki = SubjectPublicKeyInfoDer::from(spki.map_err(|_| CertificateError::BadEncoding)?);
    if version == ProtocolVersion::TLSv1_3 {
        return verify_tls13_signature_with_raw_key(message, &spki, signature, algorithms);
    }
    let key = RawPublicKeyEntity::try_from(&spki).map_err(|_| CertificateError::BadEncoding)?;
    let mut mapping = algorithms.mapping.iter();
    let Some((_, candidates)) = mapping.find(|(scheme, _)| *scheme == signature.scheme) else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };
    // A TLS 1.2 scheme does not name the curve, so try each.
    let mut candidates = candidates.iter();
    let is_valid = candidates.any(|algorithm| {
        key.verify_signature(*algorithm, message, signature.signature())
            .is_ok()
    });
    match is_valid {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}
