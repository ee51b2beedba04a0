//! Tests of certificate revocation list files.

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};

use super::*;

impl Authority {
    fn revoke(&self, serials: &[u64]) -> rcgen::CertificateRevocationList {
        let now = std::time::SystemTime::now();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + Duration::from_secs(3600)).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap()
    }

    fn with_list(&self, list: &[u8]) -> ServerTls {
        std::fs::write(self.file("crl.file"), list).unwrap();
        self.settings_with(|auth| auth.crl_file = Some(self.file("crl.file")))
    }
}

#[tokio::test]
async fn revoked_clients_are_kept_out_by_lists_in_der_and_pem() {
    let authority = Authority::new();
    let [good, bad] = [0x1001, 0x80_2002].map(|serial| authority.certified("a", serial));
    let list = authority.revoke(&[1, 0x80_2002]);
    let pem = list.pem().unwrap();
    let relabelled = authority.issuer.pem() + &pem.replace("X509 CRL", "REVOKED");
    for bytes in [list.der().to_vec(), pem.into(), relabelled.into()] {
        let settings = authority.with_list(&bytes);
        authority.admit(&settings, &good).await.unwrap();
        assert_fails(authority.admit(&settings, &bad).await, "is revoked");
    }
}

#[tokio::test]
async fn a_list_is_read_again_and_a_bad_one_keeps_everybody_out() {
    let authority = Authority::new();
    let client = authority.client(Some(&authority.certified("a", 7)));
    let (none, own) = (authority.revoke(&[]), authority.revoke(&[7]));
    let address = serve(authority.with_list(none.der()));
    for list in [&none.der()[..], own.der(), none.der(), b""] {
        authority.write("crl.file", list);
        assert_eq!(ask(&client, address).await.is_ok(), *list == **none.der());
    }
    std::fs::remove_file(authority.file("crl.file")).unwrap();
    assert!(ask(&client, address).await.is_err());
}

#[test]
fn an_invalid_list_fails_the_start() {
    let authority = Authority::new();
    let list = authority.revoke(&[7]);
    authority.with_list(list.der()).check().unwrap();
    let longer = [list.der(), &[0][..]].concat();
    let pem = list.pem().unwrap();
    let broken = pem.replacen("-----\n", "-----\nAAAA\n", 1);
    let with_broken = format!("{pem}{broken}");
    let certificate = authority.issuer.pem();
    let with_cut_off = format!("{pem}{}", &pem[..pem.len() / 2]);
    let bad: [&[u8]; 8] = [
        b"",
        b"garbage",
        &list.der()[..list.der().len() - 1],
        &longer,
        certificate.as_bytes(),
        broken.as_bytes(),
        with_broken.as_bytes(),
        with_cut_off.as_bytes(),
    ];
    for bytes in bad {
        let file = authority.file("crl.file");
        let reason = format!(
            "no valid certificate revocation list (CRL) in {}",
            file.display()
        );
        assert_fails(authority.with_list(bytes).check(), &reason);
    }
}

/// As in etcd, every certificate in the presented chain is checked for revocation.
#[tokio::test]
async fn clients_of_a_revoked_intermediate_are_refused() {
    let root = Authority::new();
    let mut between = ca_params("between");
    between.serial_number = Some(50.into());
    let (certificate, key) = root.issue(between.clone());
    let issuer = rcgen::Issuer::new(between, key);
    let key = KeyPair::generate().unwrap();
    let leaf = params("client", &[]).signed_by(&key, &issuer).unwrap();
    let client = own(vec![leaf.into(), certificate.into()], &key);
    let revoking = |serial| root.with_list(root.revoke(&[serial]).der());
    root.admit(&revoking(51), &client).await.unwrap();
    assert_fails(root.admit(&revoking(50), &client).await, "is revoked");
}

/// etcd reads one list and applies it to all certificates. stele accepts several lists, and then
/// applies each only to its issuer's certificates.
#[tokio::test]
async fn each_of_several_lists_applies_to_its_own_authority() {
    let [one, two] = ["1", "2"].map(|name| Authority::named(name, &rcgen::PKCS_ECDSA_P256_SHA256));
    let both = format!("{}{}", one.issuer.pem(), two.issuer.pem());
    std::fs::write(one.file("ca.pem"), both).unwrap();
    let [of_one, of_two] = [&one, &two].map(|issuer| issuer.certified("a", 9));
    let lists = [one.revoke(&[8]), two.revoke(&[9])].map(|list| list.pem().unwrap());
    for (file, accepts_first) in [(&lists.concat(), true), (&lists[1], false)] {
        let settings = one.with_list(file.as_bytes());
        assert_eq!(one.admit(&settings, &of_one).await.is_ok(), accepts_first);
        assert_fails(one.admit(&settings, &of_two).await, "is revoked");
    }
}
