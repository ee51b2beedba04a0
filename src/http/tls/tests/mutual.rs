//! Both sides show a certificate and verify the other's, as members do.

use rcgen::ExtendedKeyUsagePurpose;
use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};

use super::*;

/// Performs a handshake in which each side presents its authority's `server.pem` and trusts
/// `trusted`. Returns the error of the side that rejects it.
async fn handshake(
    trusted: &Authority,
    server: &Authority,
    client: &Authority,
    host: &str,
) -> Result<(), String> {
    let accepting = server.settings_with(|auth| auth.ca_file = trusted.file("ca.pem"));
    let own = crate::http::tls::KeyPair {
        cert_file: client.file("server.pem"),
        key_file: client.file("server.key"),
    };
    let dialing = ClientTls::new(Some(own), Trust::Authorities(trusted.file("ca.pem")));
    let (near, far) = tokio::io::duplex(1 << 20);
    let (dialed, accepted) = tokio::join!(
        dialing.connect(host, near),
        Arc::new(accepting).accept(far, None)
    );
    dialed.map_err(|error| format!("client: {error}"))?;
    accepted
        .map(drop)
        .map_err(|error| format!("server: {error}"))
}

/// An authority whose `server.pem` is a chain through an intermediate, with these usages.
fn chain(intermediate: &[ExtendedKeyUsagePurpose], own: &[ExtendedKeyUsagePurpose]) -> Authority {
    let authority = Authority::new();
    let mut params = ca_params("intermediate");
    params.extended_key_usages = intermediate.to_vec();
    let issuer =
        CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &authority.issuer)
            .unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.extended_key_usages = own.to_vec();
    let key = KeyPair::generate().unwrap();
    let chain = params.signed_by(&key, &issuer).unwrap().pem() + &issuer.pem();
    std::fs::write(authority.file("server.pem"), chain).unwrap();
    std::fs::write(authority.file("server.key"), key.serialize_pem()).unwrap();
    authority
}

#[tokio::test]
async fn every_certificate_of_a_chain_must_allow_the_purpose_or_any() {
    for (ca, refused_by) in [
        (chain(&[], &[Any]), None),
        (chain(&[Any], &[ClientAuth, ServerAuth]), None),
        (chain(&[ClientAuth, ServerAuth], &[CodeSigning, Any]), None),
        (chain(&[ServerAuth], &[Any]), Some("server")),
        (chain(&[Any], &[ServerAuth]), Some("server")),
        (chain(&[Any], &[ClientAuth]), Some("client")),
    ] {
        let error = handshake(&ca, &ca, &ca, "localhost").await.err();
        let side = error.as_ref().and_then(|error| error.split(':').next());
        assert_eq!(side, refused_by, "{error:?}");
    }
}

#[tokio::test]
async fn a_certificate_for_any_purpose_needs_its_authority_and_name() {
    let (ca, other) = (chain(&[], &[Any]), chain(&[], &[Any]));
    for (server, client, host, reason) in [
        (&ca, &other, "localhost", "no valid chain"),
        (&other, &ca, "localhost", "no valid chain"),
        (&ca, &ca, "other.example", "not valid for name"),
    ] {
        assert_fails(handshake(&ca, server, client, host).await, reason);
    }
}

#[tokio::test]
async fn ml_dsa_certificates_work_with_tls_1_3() {
    for algorithm in [
        &rcgen::PKCS_ML_DSA_44,
        &rcgen::PKCS_ML_DSA_65,
        &rcgen::PKCS_ML_DSA_87,
    ] {
        let ca = Authority::named("ca", algorithm);
        let key = PrivateKeyDer::from_pem_file(ca.file("server.key")).unwrap();
        assert_eq!(key.secret_der().len(), 54, "the file holds only the seed");
        handshake(&ca, &ca, &ca, "localhost").await.unwrap();
        let mut settings = ca.without_client_auth();
        settings.max_version = Version::Tls12;
        assert_fails(settings.check(), "ML-DSA keys need TLS 1.3");
    }
}
