//! Tests which CA files are meant to verify a chain.

use super::*;

#[test]
fn the_files_of_other_members_lack_the_signer() {
    let own = Authority::new();
    let namesake = Authority::new().issuer.pem();
    let other = Authority::named("other", &rcgen::PKCS_ECDSA_P256_SHA256);

    let mut leaf = params("member", &[]);
    leaf.use_authority_key_identifier_extension = true;
    let leaf = own.issue(leaf).0.pem();
    let self_signed = |params: CertificateParams| {
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().pem()
    };
    let alone = self_signed(params("member", &[]));

    for (chain, authorities, is_lacking) in [
        (&leaf, own.issuer.pem(), false),
        (&leaf, leaf.clone(), false),
        (&leaf, other.issuer.pem(), true),
        (&leaf, namesake.clone(), true),
        (&own.issuer.pem(), namesake, true),
        (&alone, alone.clone(), false),
        (&alone, self_signed(params("member", &[])), true),
    ] {
        own.write("server.pem", chain);
        own.write("ca.pem", &authorities);
        let found = lacks_signer(&own.file("ca.pem"), &own.file("server.pem"));
        assert_eq!(found.unwrap(), is_lacking, "{chain}{authorities}");
    }
}
