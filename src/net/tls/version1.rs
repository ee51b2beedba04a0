//! Certificates of X.509 versions 1 and 2. A bare `openssl x509 -req` creates them, and rustls
//! cannot parse them.
//!
//! They have no extensions, and thus no alternative names, key usage or constraints. As in etcd
//! (Go's crypto/x509), a client may present such a certificate. An intermediate must be version 3,
//! because it needs CA:TRUE.
//!
//! This file checks the validity period and builds the chain.
//! webpki verifies each signature with the issuer's raw public key.

use std::time::Duration;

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
use x509_cert::{Certificate, Version};

use super::policies::{self, Policies};
use super::purpose::Purpose;
use super::rejection::Rejection;
use super::terms::Terms;

/// webpki has the same limit. It bounds the signatures that one handshake can make us verify.
const MAX_INTERMEDIATES: usize = 6;

/// Parses a certificate of version 1 or 2, and returns `None` for others.
pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Certificate> {
    let certificate = Certificate::from_der(der).ok()?;
    let signed = &certificate.tbs_certificate;
    let is_old = signed.version != Version::V3 && signed.extensions.is_none();
    is_old.then_some(certificate)
}

/// Verifies that the certificate is valid at `now` and has a chain to one of `authorities`. Each
/// step of the chain takes the first unused intermediate that fits.
pub(super) fn verify(
    mut certificate: Certificate,
    intermediates: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    check_validity(&certificate, now)?;
    let listed = authorities.iter().map(|der| (der, true));
    let presented = intermediates.iter().take(MAX_INTERMEDIATES);
    let candidates = listed.chain(presented.map(|der| (der, false)));
    let mut candidates = Vec::from_iter(candidates.filter_map(|(der, is_listed)| {
        let issuer = Certificate::from_der(der).ok()?;
        let may_issue = is_listed || issuer.tbs_certificate.version == Version::V3;
        may_issue.then_some((issuer, der, is_listed))
    }));
    let mut error = CertificateError::UnknownIssuer.into();
    // The leaf has no extensions, and so no policy.
    let mut chain_policies = vec![Policies::default()];
    'chain: for below in 0..=MAX_INTERMEDIATES {
        for (position, (issuer, der, is_listed)) in candidates.iter().enumerate() {
            if issuer.tbs_certificate.subject != certificate.tbs_certificate.issuer {
                continue;
            }
            let terms = Terms::read(der)?;
            let rejection = if let Err(rejection) = terms.check_signing(purpose, now, below) {
                rejection
            } else if terms.has_name_constraints {
                terms.rejection(
                    "has name constraints, so it may not sign certificates of X.509 version 1",
                )
            } else if !has_signed(issuer, &certificate, algorithms) {
                let problem = "has a signature that does not match its CA, or that uses an \
                               unsupported algorithm";
                Rejection::of(&certificate, problem)
            } else if !is_listed {
                chain_policies.push(terms.policies);
                (certificate, _, _) = candidates.remove(position);
                continue 'chain;
            } else if policies::are_met(&Vec::from_iter(&chain_policies)) {
                return Ok(());
            } else {
                terms.rejection(
                    "has an intermediate that requires a policy, which X.509 version 1 lacks",
                )
            };
            error = rejection.into();
        }
        break;
    }
    Err(error)
}

fn check_validity(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let validity = &certificate.tbs_certificate.validity;
    match Duration::from_secs(now.as_secs()) {
        now if now < validity.not_before.to_unix_duration() => Err(CertificateError::NotValidYet),
        now if now > validity.not_after.to_unix_duration() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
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
