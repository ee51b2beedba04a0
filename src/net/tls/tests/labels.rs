//! Tests that the content of a PEM block decides what it is.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use x509_cert::der::asn1::AnyRef;

use super::*;

fn block(label: &str, der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

fn with_header(block: &str) -> String {
    block.replacen("-----\n", "-----\nComment: made by hand\n\n", 1)
}

fn cut_off(block: &str) -> &str {
    &block[..block.len() / 2]
}

/// The key in PKCS #1 or SEC 1, which is the third field of PKCS #8.
fn unwrapped(key: &KeyPair) -> Vec<u8> {
    let fields = Vec::<AnyRef<'_>>::from_der(key.serialized_der()).unwrap();
    fields[2].value().to_vec()
}

#[test]
fn a_key_may_have_any_label() {
    let authority = Authority::new();
    for algorithm in [&rcgen::PKCS_RSA_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let certificate = params("server", &[]).self_signed(&key).unwrap().pem();
        authority.write("server.pem", &certificate);

        for der in [key.serialize_der(), unwrapped(&key)] {
            for kind in ["PRIVATE KEY", "RSA PRIVATE KEY", "ECDSA PRIVATE KEY", "KEY"] {
                let key = block(kind, &der);
                let between = format!("{certificate}{key}{}", cut_off(&key));
                for text in [with_header(&key), key.replace('\n', "\r\n"), between] {
                    authority.write("server.key", text);
                    authority.settings().check().expect(kind);
                }
            }
        }
    }
}

#[test]
fn a_file_without_a_key_is_refused_with_its_label() {
    let authority = Authority::new();
    let key = KeyPair::generate().unwrap().serialize_pem();
    let encrypted = block("ENCRYPTED PRIVATE KEY", &[0x30, 2, 0x30, 0]);
    for (text, reason) in [
        (&*encrypted, "\"ENCRYPTED PRIVATE KEY\" is encrypted"),
        (&authority.issuer.pem(), "block \"CERTIFICATE\""),
        (cut_off(&key), "no complete PEM block"),
    ] {
        authority.write("server.key", text);
        assert_fails(authority.settings().check(), reason);
    }
}

#[test]
fn the_usual_label_chooses_among_chains_and_keys() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue(params("server", &[]));
    let other_key = block("KEY", authority.issuer.key().serialized_der());
    authority.write("server.key", other_key + &key.serialize_pem());

    let other = block("TRUSTED CERTIFICATE", authority.issuer.der());
    let relabelled = block("X509 CERTIFICATE", certificate.der());
    for text in [other + &certificate.pem(), relabelled] {
        authority.write("server.pem", text);
        authority.settings().check().unwrap();
    }
}

#[tokio::test]
async fn a_ca_may_have_any_label() {
    let authority = Authority::new();
    let client = authority.certified("a", 1);
    let other = Authority::named("other", &rcgen::PKCS_ECDSA_P256_SHA256);
    let other = other.issuer.pem();

    for label in [
        "CERTIFICATE",
        "TRUSTED CERTIFICATE",
        "X509 CERTIFICATE",
        "CA",
    ] {
        let own = block(label, authority.issuer.der());
        for text in [
            with_header(&own),
            format!("{other}{own}").replace('\n', "\r\n"),
            format!("{own}{}", cut_off(&other)),
            format!("{}\n{own}", cut_off(&other)),
        ] {
            authority.write("ca.pem", &text);
            let admitted = authority.admit(&authority.settings(), &client).await;
            admitted.expect(&text);
        }
    }
}

#[tokio::test]
async fn a_block_that_etcd_does_not_trust_is_no_ca() {
    /// What `openssl x509 -trustout -addreject clientAuth` appends.
    const REJECTS_CLIENTS: &[u8] = b"\x30\x0c\xa0\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02";

    let authority = Authority::new();
    let client = authority.certified("a", 1);
    let other = Authority::named("other", &rcgen::PKCS_ECDSA_P256_SHA256);
    let der = authority.issuer.der();
    let own = block("X509 CERTIFICATE", der);
    let request = ca_params("ca").serialize_request(authority.issuer.key());

    for text in [
        block("TRUSTED CERTIFICATE", &[&der[..], REJECTS_CLIENTS].concat()),
        request.unwrap().pem().unwrap(),
        format!("# {own}"),
        format!("  {own}"),
        format!("{} retired\n", own.trim_end()),
        own.replace("END X509", "END"),
        own.replace('\n', "\r"),
    ] {
        authority.write("ca.pem", &text);
        assert_fails(authority.settings().check(), "no certificate in ");

        authority.write("ca.pem", other.issuer.pem() + &text);
        let admitted = authority.admit(&authority.settings(), &client).await;
        assert_fails(admitted, "UnknownIssuer");
    }
}

#[tokio::test]
async fn a_sloppy_block_with_the_usual_label_is_a_ca() {
    let authority = Authority::new();
    let client = authority.certified("a", 1);
    let own = authority.issuer.pem();
    for text in [
        own.replace('\n', "\r"),
        own.replace('=', ""),
        format!("{}{own}", own.trim_end()),
    ] {
        authority.write("ca.pem", &text);
        let admitted = authority.admit(&authority.settings(), &client).await;
        admitted.expect(&text);
    }
}
