//! Both sides present a certificate and verify the other's, as members do.

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};
use rcgen::{ExtendedKeyUsagePurpose, PKCS_ML_DSA_44, PKCS_ML_DSA_65, PKCS_ML_DSA_87};

use super::*;

/// Runs a handshake in which each side presents its own `server.pem`, and both use the CA file of
/// `trusted`. Returns the error of the side that rejects the handshake.
async fn handshake(
    trusted: &Authority,
    server: &Authority,
    client: &Authority,
    host: &str,
) -> Result<(), String> {
    let accepting = server.settings_with(|auth| auth.ca_file = trusted.file("ca.pem"));
    let own = crate::net::tls::KeyPair {
        cert_file: client.file("server.pem"),
        key_file: client.file("server.key"),
    };
    let dialing = ClientTls::new(Some(own), Trust::Authorities(trusted.file("ca.pem")));
    let (near, far) = tokio::io::duplex(1 << 20);
    let accepting = Arc::new(accepting).accept(far, None);
    match tokio::join!(dialing.connect(host, b"h2", near), accepting) {
        (Err(error), _) => Err(format!("client: {error}")),
        (_, Err(error)) => Err(format!("server: {error}")),
        _ => Ok(()),
    }
}

/// Makes `server.pem` a chain of a leaf and an intermediate, each with the given key usages.
fn chain(intermediate: &[ExtendedKeyUsagePurpose], own: &[ExtendedKeyUsagePurpose]) -> Authority {
    let authority = Authority::new();
    let mut params = ca_params("intermediate");
    params.extended_key_usages = intermediate.to_vec();
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let issuer = CertifiedIssuer::signed_by(params, ca_key, &authority.issuer).unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.extended_key_usages = own.to_vec();
    let leaf = params.signed_by(&key, &issuer).unwrap();
    authority.write("server.pem", leaf.pem() + &issuer.pem());
    authority.write("server.key", key.serialize_pem());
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
    for algorithm in [&PKCS_ML_DSA_44, &PKCS_ML_DSA_65, &PKCS_ML_DSA_87] {
        let ca = Authority::named("ca", algorithm);
        let key = PrivateKeyDer::from_pem_file(ca.file("server.key")).unwrap();
        assert_eq!(key.secret_der().len(), 54, "the file holds only the seed");
        handshake(&ca, &ca, &ca, "localhost").await.unwrap();
        let mut settings = ca.without_client_auth();
        settings.max_version = Version::Tls12;
        assert_fails(settings.check(), "ML-DSA keys need TLS 1.3");
    }
}
