//! Which client certificates are accepted, and how rejections are logged.

use super::*;

#[tokio::test]
async fn certificates_of_version_1_are_accepted_from_their_authority() {
    let server = Authority::new();
    let mut settings = server.settings_with(|auth| auth.ca_file = data("ca.pem"));
    let [rsa, p256] = ["version-1-rsa", "version-1-p256"].map(stored);
    for version in [Version::Tls12, Version::Tls13] {
        settings.max_version = version;
        for client in [&rsa, &p256] {
            server.admit(&settings, client).await.unwrap();
            let without_key = own(client.cert.clone(), &KeyPair::generate().unwrap());
            server.admit(&settings, &without_key).await.unwrap_err();
        }
    }
    settings.client_auth.as_mut().unwrap().allowed_common_names = vec!["version-1-p256".into()];
    server.admit(&settings, &p256).await.unwrap();
    let reason =
        r#"the certificate of "CN=version-1-rsa" has no allowed common name (CN) or host name"#;
    assert_eq!(server.admit(&settings, &rsa).await.unwrap_err(), reason);
}

#[tokio::test]
async fn certificates_of_version_1_are_refused_otherwise() {
    let server = Authority::new();
    let good = stored("version-1-p256");
    let expired = CertifiedKey::new(vec![certificate_of("version-1-expired")], good.key.clone());
    let mut forged = good.cert[0].to_vec();
    *forged.last_mut().unwrap() ^= 1;
    let forged = CertifiedKey::new(vec![forged.into()], good.key.clone());
    let mut below = stored("below-version-1");
    below.cert.push(certificate_of("version-1-rsa"));
    let between = r#""CN=version-1-rsa" is of X.509 version 1, so it cannot be an intermediate"#;
    for (ca_file, client, reason) in [
        (data("ca-of-servers.pem"), &good, "may not sign for clients"),
        (server.file("ca.pem"), &good, "UnknownIssuer"),
        (data("ca.pem"), &expired, "Expired"),
        (data("ca.pem"), &forged, "that does not match its CA"),
        (data("ca.pem"), &below, between),
    ] {
        let settings = server.settings_with(|auth| auth.ca_file = ca_file);
        assert_fails(server.admit(&settings, client).await, reason);
    }
}

#[tokio::test]
async fn keys_on_p521_work_on_both_sides() {
    let ca = Authority::named("ca", &rcgen::PKCS_ECDSA_P521_SHA512);
    let mut settings = ca.settings();
    for version in [Version::Tls12, Version::Tls13] {
        settings.max_version = version;
        ca.admit(&settings, &ca.certified("a", 1)).await.unwrap();
    }
}

#[tokio::test]
async fn short_keys_are_refused_with_an_explanation() {
    let server = Authority::new();
    let mut settings = server.settings_with(|auth| auth.ca_file = data("ca.pem"));
    // rustls cannot load the 1024-bit key, so the client signs with a different key. The server
    // rejects the certificate before it checks that signature.
    let client = own(vec![certificate_of("rsa-1024")], server.issuer.key());
    let problem = "has an RSA key of 1024 bits, which is not secure; at least 2048 are needed";
    let reason = format!("the certificate of \"CN=rsa-1024\" {problem}");
    assert_eq!(server.admit(&settings, &client).await, Err(reason));
    settings.cert_file = data("rsa-1024.pem");
    settings.key_file = data("rsa-1024.key");
    let reason = format!("rsa-1024.key: its certificate {problem}");
    assert_fails(settings.check(), &reason);
}

#[tokio::test]
async fn a_ca_certificate_is_accepted_only_from_the_ca_file() {
    let ca = Authority::new();
    let client = |of: &Authority| own(vec![of.issuer.der().clone()], of.issuer.key());
    ca.admit(&ca.settings(), &client(&ca)).await.unwrap();
    let stranger = ca.admit(&ca.settings(), &client(&Authority::new())).await;
    assert_fails(stranger, "CA certificate (CA:TRUE)");
}

#[tokio::test]
async fn a_certificate_is_compared_with_the_remote_address() {
    let ca = Authority::new();
    let [remote, local] = ["192.0.2.1", "127.0.0.1"].map(|host| ca.certified(host, 1));
    let mut settings = ca.settings();
    ca.admit(&settings, &local).await.unwrap();
    settings.checks_origin = true;
    ca.admit(&settings, &remote).await.unwrap();
    let reason = "x509: certificate is valid for 127.0.0.1, not 192.0.2.1";
    assert_eq!(ca.admit(&settings, &local).await.unwrap_err(), reason);

    let address = serve(settings);
    assert!(ask(&ca.client(Some(&local)), address).await.is_ok());
    assert!(ask(&ca.client(Some(&remote)), address).await.is_err());
}
