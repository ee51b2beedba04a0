//! Which server certificates an outgoing connection accepts.

use super::*;

/// Whether a client that dials the host `name` accepts this server's certificate.
async fn is_trusted(server: &ServerTls, trust: &Trust, name: &str) -> bool {
    let (near, far) = tokio::io::duplex(1 << 20);
    let serving = Arc::new(server.clone()).accept(far, None);
    let dialing = ClientTls::new(None, trust.clone()).connect(name, b"h2", near);
    tokio::join!(serving, dialing).1.is_ok()
}

#[tokio::test]
async fn a_self_signed_certificate_needs_explicit_trust() {
    let dir = tempfile::tempdir().unwrap();
    let made = SelfMade {
        directory: dir.path().join("fixtures/peer"),
        hosts: vec!["localhost".to_owned()],
        validity_years: 1,
    };
    made.make_if_missing().unwrap();
    let stranger = Authority::new();
    let mut server = stranger.without_client_auth();
    let trusting = Trust::Authorities(made.cert_file());
    let careless = Trust::Anybody;
    assert!(!is_trusted(&server, &trusting, "localhost").await);
    assert!(is_trusted(&server, &careless, "any.example").await);
    server.cert_file = made.cert_file();
    server.key_file = made.key_file();
    assert!(is_trusted(&server, &trusting, "localhost").await);
    assert!(!is_trusted(&server, &trusting, "any.example").await);
    server.max_version = Version::Tls12;
    assert!(is_trusted(&server, &careless, "any.example").await);
}

#[tokio::test]
async fn without_verification_the_server_still_needs_its_key() {
    let authority = Authority::new();
    let certificate = authority.renew_server();
    let (near, far) = tokio::io::duplex(1 << 20);
    let thief = own(vec![certificate], &KeyPair::generate().unwrap());
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(thief)));
    let serving = TlsAcceptor::from(Arc::new(config)).accept(far);
    let dialing = ClientTls::new(None, Trust::Anybody).connect("localhost", b"h2", near);
    assert!(tokio::join!(serving, dialing).1.is_err());
}

#[tokio::test]
async fn without_verification_a_certificate_of_version_1_is_accepted() {
    for max_version in [Version::Tls12, Version::Tls13] {
        let server = ServerTls {
            cert_file: data("version-1-p256.pem"),
            key_file: data("version-1-p256.key"),
            max_version,
            ..Authority::new().without_client_auth()
        };
        assert!(is_trusted(&server, &Trust::Anybody, "localhost").await);
    }
}

#[tokio::test]
async fn private_names_match_as_in_go() {
    let authority = Authority::new();
    let mut params = params("server", &["*.etcd", "etcd.1", "0.0.0.0"]);
    params.serial_number = Some(vec![7; 32].into());
    let (certificate, key) = authority.issue(params);
    authority.write("server.pem", certificate.pem());
    authority.write("server.key", key.serialize_pem());

    let server = authority.without_client_auth();
    let trust = Trust::Authorities(authority.file("ca.pem"));
    for (host, expected) in [("etcd-0.etcd", true), ("etcd.1", true), ("etcd.2", false)] {
        assert_eq!(is_trusted(&server, &trust, host).await, expected, "{host}");
    }
    assert!(!is_trusted(&server, &Trust::of(None), "etcd.1").await);
}

#[tokio::test]
async fn a_trial_handshake_names_the_cause_on_either_side() {
    let authority = Authority::new();
    for max_version in [Version::Tls12, Version::Tls13] {
        let server = ServerTls {
            max_version,
            ..authority.settings()
        };
        let client = ClientTls::new(None, Trust::Authorities(authority.file("ca.pem")));
        let trial = |host| client.clone().try_with(server.clone(), host);
        assert_fails(trial("other").await, "not valid for name");
        assert_fails(trial("localhost").await, "no certificates");
    }
}
