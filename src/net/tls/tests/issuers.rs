//! Which certificates may sign others. Each case runs for a client and for a dialed server.

use rcgen::ExtendedKeyUsagePurpose::{Any, CodeSigning, Other};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
use rcgen::{CustomExtension, SigningKey as _, date_time_ymd};
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Decode as _, Encode as _};

use super::*;

type Issuer = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

fn changed(mut params: CertificateParams, change: Change) -> CertificateParams {
    change(&mut params);
    params
}

fn root(change: Change) -> Issuer {
    let params = changed(ca_params("root"), change);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn below(issuer: &Issuer, params: CertificateParams) -> Issuer {
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

fn leaf(issuer: &Issuer) -> Issuer {
    below(issuer, params("leaf", &["localhost"]))
}

/// Presents `chain` to a server and to a dialing client, which both trust `ca_file`. Both must
/// refuse it with `problem`, or accept it if there is none.
async fn assert_verdict(ca_file: &str, chain: &[&Issuer], problem: Option<&str>) {
    let host = Authority::new();
    host.write("trusted.pem", ca_file);
    let port = host.settings_with(|auth| auth.ca_file = host.file("trusted.pem"));
    let ders = chain.iter().map(|each| each.der().clone()).collect();
    let as_client = host.admit(&port, &own(ders, chain[0].key())).await;

    let pems: String = chain.iter().map(|each| each.pem()).collect();
    host.write("server.pem", pems);
    host.write("server.key", chain[0].key().serialize_pem());
    let (near, far) = tokio::io::duplex(1 << 20);
    let serving = Arc::new(host.without_client_auth()).accept(far, None);
    let dialing = ClientTls::new(None, Trust::Authorities(host.file("trusted.pem")));
    let (_, dialed) = tokio::join!(serving, dialing.connect("localhost", b"h2", near));
    let as_server = dialed.map(drop).map_err(|error| error.to_string());

    for outcome in [as_client, as_server] {
        match problem {
            Some(problem) => assert_fails(outcome, problem),
            None => outcome.unwrap(),
        }
    }
}

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2001, 2, 3);
}

fn add_unknown_critical_extension(params: &mut CertificateParams) {
    let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

#[tokio::test]
async fn a_listed_certificate_signs_only_if_it_is_a_valid_authority() {
    let cases: [(Change, &str); 7] = [
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, "(CA:TRUE)"),
        (|ca| ca.is_ca = IsCa::NoCa, "(CA:TRUE)"),
        (|ca| ca.key_usages = vec![DigitalSignature], "keyCertSign"),
        (
            |ca| ca.extended_key_usages = vec![CodeSigning],
            "extended key usage lacks",
        ),
        (expire, "expired at 2001-02-03"),
        (
            |ca| ca.not_before = date_time_ymd(3000, 1, 1),
            "not valid before 3000-01-01",
        ),
        (add_unknown_critical_extension, "extension 1.2.3.4"),
    ];
    for (change, problem) in cases {
        let root = root(change);
        assert_verdict(&root.pem(), &[&leaf(&root)], Some(problem)).await;
    }
}

#[tokio::test]
async fn unusual_authorities_that_go_accepts_may_sign() {
    let cases: [Change; 8] = [
        |ca| {
            let ids: [&[u64]; 2] = [&[1, 2, 3], &[1, 3, 6, 1, 4, 1, 2_000_000_123]];
            let extension = |id| CustomExtension::from_oid_content(id, vec![5, 0]);
            ca.custom_extensions = ids.map(extension).to_vec();
        },
        |ca| {
            // Active Directory generates long identifiers below this prefix.
            let id = [&[1, 3, 6, 1, 4, 1, 311, 21, 8][..], &[16_245_382; 8]].concat();
            ca.extended_key_usages = vec![Other(id), Any];
        },
        |ca| ca.key_usages = vec![KeyCertSign],
        |ca| ca.extended_key_usages = vec![CodeSigning, Any],
        |ca| ca.not_before = date_time_ymd(1, 1, 1),
        |ca| ca.not_before = date_time_ymd(1950, 1, 1),
        |ca| ca.serial_number = Some(vec![1; 32].into()),
        |ca| {
            // CA:TRUE with a path length of 2^31 - 1.
            let value = vec![0x30, 9, 1, 1, 0xff, 2, 4, 0x7f, 0xff, 0xff, 0xff];
            ca.is_ca = IsCa::NoCa;
            ca.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 19], value)];
        },
    ];
    for change in cases {
        let root = root(change);
        assert_verdict(&root.pem(), &[&leaf(&root)], None).await;
    }
}

#[tokio::test]
async fn a_chain_obeys_the_path_length_and_the_key_usage_of_intermediates() {
    let cases: [(Change, Change, Option<&str>); 3] = [
        (
            |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)),
            |_| {},
            None,
        ),
        (
            |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            |_| {},
            Some("allows 0 intermediates, and the chain has 1"),
        ),
        (
            |_| {},
            |ca| ca.key_usages = vec![DigitalSignature],
            Some("keyCertSign"),
        ),
    ];
    for (of_root, of_intermediate, problem) in cases {
        let root = root(of_root);
        let intermediate = below(&root, changed(ca_params("middle"), of_intermediate));
        assert_verdict(&root.pem(), &[&leaf(&intermediate), &intermediate], problem).await;
    }
}

#[tokio::test]
async fn a_renewed_authority_signs_beside_its_expired_certificate() {
    let old = root(expire);
    let renewed = ca_params("root").self_signed(old.key()).unwrap().pem();
    for ca_file in [old.pem() + &renewed, renewed.clone() + &old.pem()] {
        assert_verdict(&ca_file, &[&leaf(&old)], None).await;
    }
}

#[tokio::test]
async fn a_listed_leaf_matches_only_itself_and_only_while_it_is_valid() {
    let unlisted = root(|_| {});
    let listed = leaf(&unlisted);
    assert_verdict(&listed.pem(), &[&listed], None).await;
    let signed = below(&listed, params("root", &["localhost"]));
    assert_verdict(&listed.pem(), &[&signed], Some("may not sign")).await;
    assert_verdict(&listed.pem(), &[&signed, &listed], Some("may not sign")).await;

    let expired = below(&unlisted, changed(params("leaf", &["localhost"]), expire));
    assert_verdict(&expired.pem(), &[&expired], Some("expired at")).await;
}

/// The certificate of `owner` as version 1, signed again by `issuer`.
fn version_1(owner: &Issuer, issuer: &Issuer) -> CertificateDer<'static> {
    let mut certificate = Certificate::from_der(owner.der()).unwrap();
    let signed = &mut certificate.tbs_certificate;
    (signed.version, signed.extensions) = (x509_cert::Version::V1, None);
    let signature = issuer.key().sign(&signed.to_der().unwrap()).unwrap();
    certificate.signature = BitString::from_bytes(&signature).unwrap();
    certificate.to_der().unwrap().into()
}

#[tokio::test]
async fn a_client_of_version_1_may_present_intermediates() {
    let trusted = root(|ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(2)));
    let upper = below(&trusted, ca_params("upper"));
    let middle = below(&upper, ca_params("middle"));
    let lower = below(&middle, ca_params("lower"));
    let expired = below(&trusted, changed(ca_params("expired"), expire));
    let (client, impostor) = (leaf(&trusted), root(|_| {}));
    let forged = below(&impostor, ca_params("upper"));
    let host = Authority::new();
    host.write("trusted.pem", trusted.pem());
    let port = host.settings_with(|auth| auth.ca_file = host.file("trusted.pem"));
    let admit = async |issuer: &Issuer, intermediates: &[&CertificateDer<'static>]| {
        let leaf = leaf(issuer);
        let mut chain = vec![version_1(&leaf, issuer)];
        chain.extend(intermediates.iter().copied().cloned());
        host.admit(&port, &own(chain, leaf.key())).await
    };
    admit(&upper, &[upper.der()]).await.unwrap();
    admit(&middle, &[trusted.der(), upper.der(), middle.der()])
        .await
        .unwrap();
    let old_upper = version_1(&upper, &trusted);
    let cases: [(_, &[_], _); 7] = [
        (&middle, &[middle.der()], "UnknownIssuer"),
        (&upper, &[&old_upper], "UnknownIssuer"),
        (&client, &[client.der()], "(CA:TRUE)"),
        (&expired, &[expired.der()], "expired at"),
        (
            &lower,
            &[lower.der(), middle.der(), upper.der()],
            "allows 2",
        ),
        (&forged, &[upper.der()], "does not match its CA"),
        (
            &forged,
            &[forged.der(), impostor.der()],
            "does not match its CA",
        ),
    ];
    for (issuer, intermediates, problem) in cases {
        assert_fails(admit(issuer, intermediates).await, problem);
    }
}
