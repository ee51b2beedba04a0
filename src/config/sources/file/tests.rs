//! The forms of YAML that etcd reads, and the warnings about unused keys.

use super::*;

/// Returns the sorted options as `name=value`, and the warnings.
fn options(content: impl AsRef<[u8]>) -> Result<(String, Vec<String>), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let start = format!("configuration file {}: ", file.path().display());
    let short = |text: &String| text.strip_prefix(&start).unwrap().to_owned();
    let mut notices = Vec::new();
    let values = read(file.path(), &mut notices).map_err(|error| short(&error.to_string()))?;
    let mut values = Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}")));
    values.sort();
    Ok((values.join(" "), notices.iter().map(short).collect()))
}

#[track_caller]
fn assert_read(content: impl AsRef<[u8]>, expected: &str) {
    assert_eq!(options(content), Ok((expected.to_owned(), Vec::new())));
}

#[test]
fn merge_keys_work_at_any_level() {
    assert_read(
        "peer-transport-security: &tls {client-cert-auth: true, cert-file: a}\n\
         client-transport-security:\n  <<: *tls\n  cert-file: b\n",
        "cert-file=b client-cert-auth=true peer-cert-file=a peer-client-cert-auth=true",
    );
    assert_read("# name: &a b\nname: &a c\nlogger: *a", "logger=c name=c");
    assert_read("<<: {<<: {name: a}, max-wals: 1}", "max-wals=1 name=a");
    assert_read("<<: [{name: a}, {name: b, logger: c}]", "logger=c name=a");
    assert_eq!(options("name: a\n<<: {name: b}").unwrap().0, "name=b");
    assert!(options("<<: a").unwrap_err().contains("needs a mapping"));
}

#[test]
fn booleans_and_numbers_are_those_of_yaml_1_1() {
    for word in ["y", "Yes", "ON", "True"] {
        assert_read(format!("# é\npre-vote: {word}"), "pre-vote=true");
    }
    for word in ["N", "no", "Off", "FALSE"] {
        assert_read(format!("{{pre-vote: {word}}}"), "pre-vote=false");
    }
    for (number, expected) in [
        ("8.589934592e+09", 8_589_934_592_i64),
        ("8589934592.0", 8_589_934_592),
        ("8_589_934_592", 8_589_934_592),
        ("1e9", 1_000_000_000),
        ("1_000.0", 1000),
        ("1__0_", 10),
        ("010", 8),
        ("-010", -8),
        ("089", 89),
        ("0x_ff", 255),
        ("+0b11", 3),
        ("9223372036854775807", i64::MAX),
    ] {
        let expected = format!("quota-backend-bytes={expected}");
        assert_read(format!("quota-backend-bytes: {number}"), &expected);
    }
    assert_read("corrupt-check-time: 5e9", "corrupt-check-time=5s");
    assert_read("corrupt-check-time: 5_000", "corrupt-check-time=5µs");
}

#[test]
fn values_of_the_wrong_type_are_refused() {
    for line in [
        "pre-vote: 'yes'",
        "pre-vote: \"true\"",
        "pre-vote: yEs",
        "pre-vote: 1",
        "max-wals: '5'",
        "max-wals: 1.5",
        "max-wals: _1",
        "max-wals: -1",
        "max-wals: inf",
        "max-wals: .nan",
        "max-wals: 1e30",
        "max-wals: 18446744073709551616",
        "corrupt-check-time: 1e19",
        "client-transport-security: [client-cert-auth: true]",
    ] {
        let (key, _) = line.split_once(':').unwrap();
        let error = options(line).unwrap_err();
        assert!(error.starts_with(&format!("{key}: ")), "{error}");
    }
}

#[test]
fn text_options_keep_words_that_look_like_booleans_or_numbers() {
    assert_read("stele-console: off", "stele-console=off");
    assert_read("name: no\nlogger: 010", "logger=010 name=no");
    assert_read("name: 1_0\nlog-outputs: [y]", "log-outputs=y name=1_0");
    assert_read("name: 7\nlogger: true", "logger=true name=7");
}

#[test]
fn tags_empty_documents_and_utf_16_are_accepted() {
    assert_read("--- !a\nname: !b c\nlogger: !!d e", "logger=e name=c");
    assert_read("---\nname: a\n---\n# Nothing follows.\n", "name=a");
    assert_read("client-transport-security:\n", "");
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let units = "\u{feff}name: é\r\npre-vote: no\r\n".encode_utf16();
        let bytes = Vec::from_iter(units.flat_map(to_bytes));
        assert_read(&bytes, "name=é pre-vote=false");
        let cut = options(&bytes[..bytes.len() - 1]);
        assert_eq!(
            cut.unwrap_err(),
            "it is not UTF-8 or UTF-16 text; save the file as UTF-8"
        );
    }
}

#[test]
fn every_unused_key_causes_a_warning() {
    for (content, expected) in [
        (
            "data_dir: a",
            r#"key "data_dir" is ignored; the nearest known key is data-dir"#,
        ),
        (
            "client-transport-security: {client-cert-auht: true}",
            "key \"client-transport-security/client-cert-auht\" is ignored; the nearest known key \
             is client-cert-auth, below client-transport-security",
        ),
        (
            "peer-cert-file: a",
            "is cert-file, below peer-transport-security",
        ),
        (
            "peer-transport-security: {peer-cert-file: a}",
            "is cert-file, below peer-transport-security",
        ),
        (
            "client-transport-securty: {cert-file: a}",
            "the nearest known key is client-transport-security",
        ),
        (
            "socket-options/reuse-port: true",
            "is reuse-port, below socket-options",
        ),
        (
            "peer-crl-file: a",
            "--peer-crl-file cannot be set in a file",
        ),
        ("\"\\e[2J\": a", r#"are ignored: "\u{1b}[2J""#),
        (
            "{snapshot: true, proxy-failure-wait: 5000, proxy-read-timeout: 0}",
            r#"obsolete keys are ignored: "snapshot", "proxy-failure-wait", "proxy-read-timeout""#,
        ),
        (
            "peer-transport-security: {ca-file: a}",
            "is trusted-ca-file, below peer-transport-security",
        ),
        (
            "{name: &a b, logger: &a c, metrics: *a}",
            r#"anchor "a" is defined twice"#,
        ),
        ("Name: a\nname: b", r#""Name" is ignored, since "name""#),
        ("name: a\nname: b", r#""name" is set again"#),
        ("name: a\n<<: {name: b}", r#""name" is set again"#),
        ("name: a\n---\nname: b", "after the first YAML document"),
        ("name: a\n---\n[", "after the first YAML document"),
    ] {
        let (_, warnings) = options(content).unwrap();
        let is_expected = matches!(&warnings[..], [only] if only.contains(expected));
        assert!(is_expected, "{content}: {warnings:?}");
    }
}

#[test]
fn the_common_names_of_clients_can_be_restricted() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let content = "listen-client-urls: https://127.0.0.1:1\n\
        advertise-client-urls: https://127.0.0.1:1\n\
        client-transport-security: {cert-file: a, key-file: b, trusted-ca-file: c, allowed-cn: [d]}";
    std::fs::write(file.path(), content).unwrap();
    let config = crate::config::tests::config(&format!("--config-file {}", file.path().display()));
    let client_auth = config.tls.unwrap().client_auth.unwrap();
    assert_eq!(client_auth.allowed_common_names, ["d"]);
}

#[test]
fn aliases_cannot_exhaust_the_memory() {
    let list = format!("[{}]", "1,".repeat(10_000));
    let text = "x".repeat(100_000);
    let mapping = format!("\n  ? {text}\n  : 1");
    for anchored in [list, text, mapping] {
        let content = format!("a: &a {anchored}\nb: [{}]", "*a,".repeat(2000));
        let error = options(content).unwrap_err();
        assert!(error.contains("with its aliases expanded"), "{error}");
    }
}

#[test]
fn a_deeply_nested_file_is_refused_before_it_is_parsed() {
    let brackets = "[".repeat(5001);
    let error = options(format!("name: {brackets}")).unwrap_err();
    assert!(error.contains("more than 5000 open brackets"), "{error}");
    assert_read(format!("# {brackets}\nname: a"), "name=a");
}
