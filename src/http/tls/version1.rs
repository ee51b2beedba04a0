//! Certificates of X.509 versions 1 and 2. A bare `openssl x509 -req` creates them, and rustls
//! cannot parse them.
//!
//! They have no extensions, and thus no alternative names, key usage or constraints. As in etcd
//! (Go's crypto/x509), a client may present such a certificate if a configured authority has signed
//! it directly. An intermediate must be version 3, because it needs CA:TRUE.
//!
//! This file checks the validity period, the issuer, and the issuer's right to sign client
//! certificates. webpki verifies the signature with the authority's raw public key.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, ProtocolVersion};
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Encode, SliceReader};
use x509_cert::ext::pkix::{KeyUsage, NameConstraints};
use x509_cert::{Certificate, Version};

use super::authorities::{Authorities, check_validity};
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
    check_validity(certificate, now)?;
    let mut error = CertificateError::UnknownIssuer.into();
    let issuer = &certificate.tbs_certificate.issuer;
    let parse = |der: &CertificateDer<'_>| Certificate::from_der(der);
    let authorities_in_file = authorities.certificates.iter().flat_map(parse);
    for authority in authorities_in_file.filter(|ca| ca.tbs_certificate.subject == *issuer) {
        let problem = if !may_sign(&authority, now) {
            "is signed by an authority that may not sign for clients, or not now"
        } else if !has_signed(&authority, certificate, &authorities.algorithms) {
            "has a signature that is not its authority's, or of an unknown kind"
        } else {
            return Ok(());
        };
        error = Rejection::of(certificate, problem).into();
    }
    Err(error)
}

/// Whether an authority may sign version 1 or 2 client certificates. It must have no name
/// constraints, since those certificates have no alternative names to check.
fn may_sign(authority: &Certificate, now: UnixTime) -> bool {
    let own = &authority.tbs_certificate;
    let usage = own.get::<KeyUsage>();
    // Versions 1 and 2 have no CA flag, so any such certificate in the CA file is an authority.
    (own.version != Version::V3 || rejection::is_authority(authority))
        && usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign()))
        && matches!(own.get::<NameConstraints>(), Ok(None))
        && Purpose::Client.is_allowed_by(authority)
        && check_validity(authority, now).is_ok()
}

fn has_signed(
    authority: &Certificate,
    certificate: &Certificate,
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    let signed = &certificate.tbs_certificate;
    let (Ok(message), Some(signature)) = (signed.to_der(), certificate.signature.as_bytes()) else {
        return false;
    };
    // Algorithms can share an identifier and differ in curve or PSS parameters, so try each.
    let candidates = algorithms.all.iter().filter(|algorithm| {
        let identifier = algorithm.signature_alg_id();
        let first = SliceReader::new(&identifier)
            .and_then(|mut reader| ObjectIdentifier::decode(&mut reader));
        first == Ok(certificate.signature_algorithm.oid)
    });
    certificate.signature_algorithm == signed.signature
        && verify_with_any(candidates, authority, &message, signature).is_ok()
}

fn verify_with_any<'a>(
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    signer: &Certificate,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = public_key(signer)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let is_valid = algorithms.any(|each| key.verify_signature(*each, message, signature).is_ok());
    is_valid.then_some(()).ok_or(CertificateError::BadSignature)
}

fn public_key(of: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let der = of.tbs_certificate.subject_public_key_info.to_der();
    Ok(der.map_err(|_| CertificateError::BadEncoding)?.into())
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
    if version == ProtocolVersion::TLSv1_3 {
        let key = public_key(&certificate)?;
        return verify_tls13_signature_with_raw_key(message, &key, signature, algorithms);
    }
    let mut mapping = algorithms.mapping.iter();
    let Some((_, candidates)) = mapping.find(|(scheme, _)| *scheme == signature.scheme) else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };
    // A TLS 1.2 signature scheme does not name the curve, so try every candidate algorithm.
    let signature = signature.signature();
    verify_with_any(candidates.iter(), &certificate, message, signature)?;
    Ok(HandshakeSignatureValid::assertion())
}
