//! Tests of signed tokens: every method, every key encoding, and invalid tokens.

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::KeySize;
use rcgen::CertificateParams;

use super::*;
use crate::fuzz::fuzz;

/// Key files in a temporary directory.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Files {
        Files(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) -> Option<PathBuf> {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        Some(path)
    }

    /// Writes a key as a PEM file. An `EC PARAMETERS` block precedes the key, as in files from
    /// OpenSSL.
    fn write_pem(&self, name: &str, der: &[u8]) -> Option<PathBuf> {
        let block = |label: &str, der: &[u8]| {
            let text = BASE64_STANDARD.encode(der);
            let (first, rest) = text.split_at(text.len() / 2);
            format!("-----BEGIN {label}-----\n{first}\n{rest}\n-----END {label}-----\n")
        };
        let parameters = block("EC PARAMETERS", &[6, 1, 0]);
        self.write(name, parameters + &block("KEY", der))
    }
}

fn open(
    method: &str,
    public_key: Option<PathBuf>,
    private_key: Option<PathBuf>,
) -> Result<Jwt, JwtError> {
    Jwt::open(&JwtSettings {
        method: method.to_owned(),
        public_key,
        private_key,
        ttl: Duration::from_secs(60),
    })
}

const SECRET: &[u8] = b"any text";
const HEADER: &str = r#"{"typ":"JWT","alg":"HS256"}"#;

/// Signs any header and claims with HS256.
fn signed(header: &str, claims: impl AsRef<[u8]>) -> String {
    let encode = |part: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(part);
    let text = format!("{}.{}", encode(header.as_bytes()), encode(claims.as_ref()));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), text.as_bytes());
    format!("{text}.{}", encode(signature.as_ref()))
}

/// Asserts that `checker` accepts a token from `signer` and rejects altered copies.
fn check_pair(signer: &Jwt, checker: &Jwt) {
    let token = signer.sign("Zoë", 7).unwrap();
    let expected = AuthInfo {
        user: "Zoë".into(),
        auth_revision: 7,
    };
    assert_eq!(checker.identify(&token).as_ref(), Some(&expected));
    // The second call hits the cache.
    assert_eq!(checker.identify(&token), Some(expected));
    for place in [0, token.len() / 2, token.len() - 3] {
        let mut changed = token.clone().into_bytes();
        changed[place] = if changed[place] == b'A' { b'B' } else { b'A' };
        let changed = String::from_utf8(changed).unwrap();
        assert_eq!(checker.identify(&changed), None, "{place}");
    }
}

#[test]
fn secrets_sign_and_check() {
    let files = Files::new();
    let secret = files.write("secret", "any text");
    for method in ["HS256", "HS384", "HS512"] {
        let jwt = open(method, None, secret.clone()).unwrap();
        check_pair(&jwt, &jwt);
    }
    let nothing = open("HS256", secret, None);
    assert!(matches!(nothing, Err(JwtError::NoKey)));
}

#[test]
fn rsa_keys_sign_and_check() {
    let files = Files::new();
    let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let pkcs8 = AsDer::<Pkcs8V1Der<'_>>::as_der(&key).unwrap();
    let private = files.write_pem("private", pkcs8.as_ref());
    let x509 = AsDer::<PublicKeyX509Der<'_>>::as_der(key.public_key()).unwrap();
    let publics = [
        files.write_pem("public", x509.as_ref()),
        files.write_pem("rfc8017", key.public_key().as_ref()),
    ];
    for method in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"] {
        let signer = open(method, None, private.clone()).unwrap();
        for public in &publics {
            let checker = open(method, public.clone(), None).unwrap();
            check_pair(&signer, &checker);
            assert_eq!(checker.sign("ann", 1), Err(IssueError::VerifyOnly));
        }
    }
    let other = open("PS256", None, private.clone()).unwrap();
    let jwt = open("RS256", None, private.clone()).unwrap();
    assert_eq!(jwt.identify(&other.sign("ann", 1).unwrap()), None);
    let wrong = open("ES256", None, private);
    assert!(matches!(wrong, Err(JwtError::WrongKey(_))));
}

#[test]
fn elliptic_keys_sign_and_check() {
    let files = Files::new();
    for (method, algorithm) in [
        ("ES256", &s::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", &s::ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", &s::ECDSA_P521_SHA512_FIXED_SIGNING),
    ] {
        let key = EcdsaKeyPair::generate(algorithm).unwrap();
        let sec1 = AsDer::<EcPrivateKeyRfc5915Der<'_>>::as_der(&key.private_key()).unwrap();
        let public = AsDer::<PublicKeyX509Der<'_>>::as_der(key.public_key()).unwrap();
        let public = files.write_pem("public", public.as_ref());
        let privates = [
            files.write_pem("pkcs8", key.to_pkcs8v1().unwrap().as_ref()),
            files.write_pem("sec1", sec1.as_ref()),
        ];
        for private in privates {
            let jwt = open(method, public.clone(), private.clone()).unwrap();
            let checker = open(method, public.clone(), None).unwrap();
            check_pair(&jwt, &checker);
        }
    }
}

#[test]
fn ed25519_keys_and_certificates_sign_and_check() {
    let files = Files::new();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let certificate = CertificateParams::default().self_signed(&key).unwrap();
    let certificate = files.write("certificate", certificate.pem());
    let private = files.write("private", key.serialize_pem());
    let jwt = open("EdDSA", certificate, private.clone()).unwrap();
    check_pair(&jwt, &jwt);

    let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let other = files.write("other", other.public_key_pem());
    let mismatch = open("EdDSA", other, private);
    assert!(matches!(mismatch, Err(JwtError::OtherKey)));
    let nothing = open("EdDSA", None, None);
    assert!(matches!(nothing, Err(JwtError::NoKey)));
}

#[test]
fn a_key_may_have_a_pem_header() {
    let files = Files::new();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let text = key.serialize_pem();
    let text = text.replacen("-----\n", "-----\nComment: tokens\n\n", 1);
    let jwt = open("EdDSA", None, files.write("private", text)).unwrap();
    check_pair(&jwt, &jwt);
}

#[test]
fn the_method_the_claims_and_the_times_are_checked() {
    let jwt = open("HS256", None, Files::new().write("secret", SECRET)).unwrap();
    let identify = |header, claims| Some(jwt.identify(&signed(header, claims))?.auth_revision);
    let valid = r#"{"username":"ann","revision":3,"iss":"somebody"}"#;
    assert_eq!(identify(HEADER, valid), Some(3));
    for (header, claims) in [
        (r#"{"alg":"none"}"#, valid),
        (r#"{"alg":"HS512"}"#, valid),
        (HEADER, r#"{"username":"ann"}"#),
        (HEADER, r#"{"username":1,"revision":3}"#),
        (HEADER, r#"{"username":"a","revision":3,"exp":1000}"#),
        (HEADER, r#"{"username":"a","revision":3,"nbf":99999999999}"#),
    ] {
        assert_eq!(identify(header, claims), None, "{header} {claims}");
    }
    for text in ["", ".", "..", "a.b.c", "abcdefghijklmnop.12"] {
        assert_eq!(jwt.identify(text), None, "{text}");
    }
    assert_eq!(jwt.identify(&"x".repeat(MAX_TOKEN_BYTES + 1)), None);
}

#[test]
fn fuzzed_tokens_are_refused_and_fuzzed_claims_cause_no_panic() {
    const CLAIMS: &[&str] = &[
        r#"{"username":"ann","revision":3,"exp":99999999999}"#,
        r#"{"exp":1e300,"nbf":-0.5,"username":"\u0000\ud83d","revision":18446744073709551616}"#,
        r#"{"aud":["a",{"b":null}],"username":"","revision":-1,"username":"twice"}"#,
    ];
    let tokens = &*Vec::from_iter(CLAIMS.iter().map(|claims| signed(HEADER, claims))).leak();
    let jwt = open("HS256", None, Files::new().write("secret", SECRET)).unwrap();
    assert!(jwt.identify(&tokens[0]).is_some());
    fuzz(tokens, |text| {
        let token = String::from_utf8_lossy(text);
        let is_known = tokens.iter().any(|known| *known == token);
        assert!(is_known || jwt.identify(&token).is_none());
    });
    fuzz(CLAIMS, |claims| _ = jwt.identify(&signed(HEADER, claims)));
}

#[test]
fn an_unknown_method_is_refused() {
    for method in ["", "none", "rs256"] {
        let jwt = open(method, None, None);
        assert!(matches!(jwt, Err(JwtError::UnknownMethod)), "{method}");
    }
}
