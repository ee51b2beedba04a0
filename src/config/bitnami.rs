//! Translates the variables of Bitnami's etcd image into etcd's own.
//!
//! Compose files and charts written for that image configure it by variables
//! that etcd does not know: `ALLOW_NONE_AUTHENTICATION`, `ETCD_ROOT_PASSWORD`,
//! `ETCD_CFG_...`, and `..._FILE` for secrets. There shell scripts act on them
//! before etcd starts; here the server reads them itself, so nothing runs
//! unprotected in between.
//!
//! They take effect only with [`SWITCH`], which stele's image sets. Elsewhere the same
//! names may belong to a backup script, and etcd ignores them.
//!
//! Names, defaults and the text of the refusal are that image's
//! (`libetcd.sh`, `etcd-env.sh`).

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::flags::{self, FLAGS, Flag, variable};
use super::source::value_of;
use super::value::Kind;
use super::{ConfigError, Password, invalid};

/// Set to `yes` in the image's environment, so it also applies to a replaced entry point.
const SWITCH: &str = "STELE_BITNAMI_VARIABLES";

/// Variables that only Bitnami's image has. Any of them selects its defaults and checks.
const OWN: &[&str] = &[
    ALLOW_NONE,
    ROOT_PASSWORD,
    FROM_SNAPSHOT,
    DISASTER_RECOVERY,
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_EXTRA_AUTH_FLAGS",
    SNAPSHOTS_DIR,
    SNAPSHOT_FILENAME,
    "ETCD_NEW_MEMBERS_ENV_FILE",
    "ETCD_ON_K8S",
    "ETCD_PREUPGRADE_START_DELAY",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
];
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const FROM_SNAPSHOT: &str = "ETCD_START_FROM_SNAPSHOT";
const SNAPSHOTS_DIR: &str = "ETCD_INIT_SNAPSHOTS_DIR";
const SNAPSHOT_FILENAME: &str = "ETCD_INIT_SNAPSHOT_FILENAME";
const DISASTER_RECOVERY: &str = "ETCD_DISASTER_RECOVERY";

/// Those of etcd that may come from a file as well, like all of [`OWN`].
const FROM_FILES: &[&str] = &[
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_AUTO_TLS",
    "ETCD_CERT_FILE",
    "ETCD_CLIENT_CERT_AUTH",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_KEY_FILE",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_LOG_LEVEL",
    "ETCD_NAME",
    "ETCD_PEER_AUTO_TLS",
    "ETCD_TRUSTED_CA_FILE",
];

const DATA_DIR: &str = "/bitnami/etcd/data";

/// Bitnami's defaults, by flag.
const DEFAULTS: &[(&str, &str)] = &[
    ("data-dir", DATA_DIR),
    ("listen-client-urls", "http://0.0.0.0:2379"),
    ("advertise-client-urls", "http://127.0.0.1:2379"),
];

/// Where the snapshot is looked for.
const DEFAULT_SNAPSHOTS_DIR: &str = "/init-snapshot";

/// A configuration file that is mounted here is used.
const MOUNTED_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";

/// Prefix that sets any flag and overrides etcd's own variable for it.
const ANY_FLAG: &str = "ETCD_CFG_";

/// What the variables ask for that no option of etcd does.
#[derive(Debug, Default)]
pub(super) struct Beyond {
    pub(super) root_password: Option<Password>,
    pub(super) initial_snapshot: Option<PathBuf>,
}

/// Replaces Bitnami's variables in `variables` with etcd's. `is_given` says whether a
/// flag is on the command line, where a default would conflict with it.
///
/// # Errors
/// If a required password or snapshot is missing, or if ignoring the variables would
/// hide existing data.
pub(super) fn translate(
    variables: &mut Vec<(String, String)>,
    is_given: impl Fn(&str) -> bool,
    notices: &mut Vec<String>,
) -> Result<Beyond, ConfigError> {
    // An empty variable is as good as none.
    variables.retain(|(name, value)| !value.is_empty() || !is_own(name));
    if !variables.iter().any(|(name, _)| is_own(name)) {
        return Ok(Beyond::default());
    }
    if !is_yes(variables, SWITCH) {
        check_no_hidden_data(Path::new(DATA_DIR), variables, is_given)?;
        ignore(variables, notices);
        return Ok(Beyond::default());
    }
    read_files(variables, notices);
    check(variables, notices)?;
    let password = |text: &str| Password(Zeroizing::new(text.to_owned()));
    let beyond = Beyond {
        root_password: value_of(variables, ROOT_PASSWORD).map(password),
        initial_snapshot: initial_snapshot(variables)?,
    };
    variables.retain(|(name, _)| !OWN.contains(&name.as_str()));
    take_any_flags(variables);
    for (flag, default) in DEFAULTS {
        let name = variable(flag);
        let is_set = variables
            .iter()
            .any(|(other, value)| *other == name && !value.is_empty());
        if !is_set && !is_given(flag) {
            variables.retain(|(other, _)| *other != name);
            variables.push((name, (*default).to_owned()));
        }
    }
    let file = variable("config-file");
    if Path::new(MOUNTED_FILE).exists() && value_of(variables, &file).is_none() {
        variables.push((file, MOUNTED_FILE.to_owned()));
    }
    Ok(beyond)
}

fn is_own(name: &str) -> bool {
    let is_from_file = name
        .strip_suffix("_FILE")
        .is_some_and(|name| OWN.contains(&name));
    OWN.contains(&name) || is_from_file || flag_of(name).is_some()
}

/// Removes Bitnami's variables, with a notice that names them.
fn ignore(variables: &mut Vec<(String, String)>, notices: &mut Vec<String>) {
    let ignored = variables.extract_if(.., |(name, _)| is_own(name));
    let names: Vec<String> = ignored.map(|(name, _)| name).collect();
    notices.push(format!(
        "variables of Bitnami's image are ignored: {}; set {SWITCH}=yes to use them",
        names.join(", ")
    ));
}

/// A member that ran with Bitnami's defaults has its data in `dir`. Without them it would
/// serve an empty database from another directory.
fn check_no_hidden_data(
    dir: &Path,
    variables: &[(String, String)],
    is_given: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    let is_set = |flag| is_given(flag) || value_of(variables, &variable(flag)).is_some();
    let dir = value_of(variables, "ETCD_CFG_DATA_DIR").map_or(dir, Path::new);
    if is_set("data-dir") || is_set("config-file") || !super::may_have_data(dir) {
        return Ok(());
    }
    invalid(format!(
        "{} contains data, but the variables of Bitnami's image are switched off; \
         set {SWITCH}=yes, or choose a directory with --data-dir",
        dir.display()
    ))
}

fn is_yes(variables: &[(String, String)], name: &str) -> bool {
    let value = value_of(variables, name).unwrap_or_default();
    ["1", "yes", "true"]
        .iter()
        .any(|yes| value.eq_ignore_ascii_case(yes))
}

/// `X_FILE` names the file that holds the value of `X`.
fn read_files(variables: &mut Vec<(String, String)>, notices: &mut Vec<String>) {
    for name in OWN.iter().chain(FROM_FILES) {
        let from_file = format!("{name}_FILE");
        let Some(path) = value_of(variables, &from_file).map(str::to_owned) else {
            continue;
        };
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                variables.retain(|(other, _)| other != name && *other != from_file);
                let text = text.trim_end_matches('\n').to_owned();
                variables.push(((*name).to_owned(), text));
            }
            Err(error) => {
                variables.retain(|(other, _)| *other != from_file);
                notices.push(format!("{from_file} is ignored: {path}: {error}"));
            }
        }
    }
}

fn check(variables: &[(String, String)], notices: &mut Vec<String>) -> Result<(), ConfigError> {
    let is_yes = |name| is_yes(variables, name);
    if value_of(variables, ROOT_PASSWORD).is_some() {
        // A password takes precedence over ALLOW_NONE.
    } else if is_yes(ALLOW_NONE) {
        let value = value_of(variables, ALLOW_NONE).unwrap_or_default();
        notices.push(format!(
            "You set the environment variable {ALLOW_NONE}={value}. For safety reasons, do not \
             use this flag in a production environment."
        ));
    } else {
        return invalid(format!(
            "The {ROOT_PASSWORD} environment variable is empty or not set. Set the environment \
             variable {ALLOW_NONE}=yes to allow a blank password. This is only recommended for \
             development environments. To ignore the variables of Bitnami's image, as etcd itself \
             does, set {SWITCH}=no."
        ));
    }
    if is_yes(DISASTER_RECOVERY) {
        notices.push(format!(
            "{DISASTER_RECOVERY} has no effect: a cluster without a majority is restored by hand"
        ));
    }
    Ok(())
}

/// The file with which a new cluster begins. It must be there at later starts as well.
fn initial_snapshot(variables: &[(String, String)]) -> Result<Option<PathBuf>, ConfigError> {
    if !is_yes(variables, FROM_SNAPSHOT) {
        return Ok(None);
    }
    let dir = value_of(variables, SNAPSHOTS_DIR).unwrap_or(DEFAULT_SNAPSHOTS_DIR);
    let file = Path::new(dir).join(value_of(variables, SNAPSHOT_FILENAME).unwrap_or_default());
    if !file.is_file() {
        return invalid(format!(
            "You are trying to initialize etcd from a snapshot, but no snapshot was found. Set \
             the environment variable {SNAPSHOT_FILENAME} with the snapshot filename and mount \
             it at '{dir}' directory."
        ));
    }
    Ok(Some(file))
}

/// The flag that an `ETCD_CFG_` variable sets. Bitnami's image writes these variables into a
/// configuration file, where `CLIENT_` and `PEER_` select a TLS section. So
/// `ETCD_CFG_CLIENT_CERT_FILE` is `--cert-file`, not `--client-cert-file`.
fn flag_of(name: &str) -> Option<&'static Flag> {
    let key = name
        .strip_prefix(ANY_FLAG)?
        .to_lowercase()
        .replace('_', "-");
    let tls_key = key.replacen('-', "-transport-security/", 1);
    let in_section = FLAGS.iter().find(|flag| flag.file_key == tls_key);
    in_section.or_else(|| flags::find(&key))
}

/// Replaces each `ETCD_CFG_` variable with etcd's variable for its flag.
fn take_any_flags(variables: &mut Vec<(String, String)>) {
    let mut taken: Vec<_> = variables
        .extract_if(.., |(name, _)| flag_of(name).is_some())
        .collect();
    // Of two names for one flag the shorter wins, so a certificate and its key stay a pair.
    taken.sort_by_key(|(name, _)| Reverse(name.len()));
    for (name, mut value) in taken {
        let flag = flag_of(&name).expect("only variables with a flag were taken");
        // In a configuration file a duration is a number of nanoseconds.
        if flag.kind == Kind::Duration && value.bytes().all(|b| b.is_ascii_digit()) {
            value.push_str("ns");
        }
        let own = flag.variable();
        variables.retain(|(other, _)| *other != own);
        variables.push((own, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Outcome = Result<(Vec<(String, String)>, Vec<String>), ConfigError>;

    fn owned(variables: &[(&str, &str)]) -> Vec<(String, String)> {
        let pair = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        variables.iter().map(pair).collect()
    }

    fn in_image(variables: &[(&str, &str)]) -> Vec<(String, String)> {
        owned(&[variables, &[(SWITCH, "yes")]].concat())
    }

    fn translated(variables: &[(&str, &str)], given: &[&str]) -> Outcome {
        let (mut variables, mut notices) = (in_image(variables), Vec::new());
        translate(&mut variables, |flag| given.contains(&flag), &mut notices)?;
        variables.retain(|(name, _)| name != SWITCH);
        variables.sort();
        Ok((variables, notices))
    }

    fn texts(variables: &[(String, String)]) -> Vec<String> {
        let text = |(name, value): &(String, String)| format!("{name}={value}");
        variables.iter().map(text).collect()
    }

    #[test]
    fn etcds_own_variables_are_left_alone() {
        let (variables, notices) =
            translated(&[("ETCD_NAME", "a"), ("ETCD_CERT_FILE", "/cert")], &[]).unwrap();
        assert_eq!(texts(&variables), ["ETCD_CERT_FILE=/cert", "ETCD_NAME=a"]);
        assert!(notices.is_empty(), "{notices:?}");
    }

    #[test]
    fn outside_the_image_each_variable_is_only_named_in_a_notice() {
        for name in OWN
            .iter()
            .chain(&["ETCD_CFG_NAME", "ETCD_ROOT_PASSWORD_FILE"])
        {
            let (mut variables, mut notices) = (owned(&[(name, "true")]), Vec::new());
            let beyond =
                translate(&mut variables, |flag| flag == "data-dir", &mut notices).unwrap();
            assert!(beyond.root_password.is_none(), "{name}");
            assert_eq!(variables, []);
            let advice = format!("{name}; set {SWITCH}=yes");
            assert!(notices[0].contains(&advice), "{notices:?}");
        }
    }

    #[test]
    fn ignoring_the_variables_does_not_hide_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_str().unwrap();
        let start = |given: &str| {
            let mut variables = owned(&[("ETCD_CFG_DATA_DIR", path)]);
            translate(&mut variables, |flag| flag == given, &mut Vec::new())
        };
        start("name").unwrap();
        std::fs::create_dir(dir.path().join("member")).unwrap();
        let error = start("name").unwrap_err().to_string();
        assert!(error.contains(path) && error.contains(SWITCH), "{error}");
        start("data-dir").unwrap();
        check_no_hidden_data(dir.path(), &[], |_| false).unwrap_err();
    }

    #[test]
    fn variables_of_a_kubernetes_service_are_not_bitnamis() {
        let service = [("ETCD_CFG_SERVICE_PORT", "80")];
        assert_eq!(translated(&service, &[]).unwrap().0, owned(&service));
    }

    #[test]
    fn client_and_peer_select_a_tls_section() {
        for (name, flag) in [
            ("ETCD_CFG_CLIENT_CERT_FILE", "cert-file"),
            ("ETCD_CFG_CLIENT_KEY_FILE", "key-file"),
            ("ETCD_CFG_CLIENT_TRUSTED_CA_FILE", "trusted-ca-file"),
            ("ETCD_CFG_CLIENT_CERT_AUTH", "client-cert-auth"),
            ("ETCD_CFG_CLIENT_CRL_FILE", "client-crl-file"),
            ("ETCD_CFG_PEER_ALLOWED_CN", "peer-cert-allowed-cn"),
            ("ETCD_CFG_PEER_CLIENT_CERT_FILE", "peer-client-cert-file"),
        ] {
            let mut variables = owned(&[(name, "x")]);
            take_any_flags(&mut variables);
            assert_eq!(variables, owned(&[(&variable(flag), "x")]));
        }
        let mut both = owned(&[
            ("ETCD_CFG_KEY_FILE", "a"),
            ("ETCD_CFG_CLIENT_KEY_FILE", "b"),
        ]);
        take_any_flags(&mut both);
        assert_eq!(texts(&both), ["ETCD_KEY_FILE=a"]);
    }

    #[test]
    fn a_start_without_password_must_be_allowed() {
        let refused = translated(&[("ETCD_ON_K8S", "yes"), (ALLOW_NONE, "no")], &[]);
        let text = refused.unwrap_err().to_string();
        assert!(
            text.starts_with("The ETCD_ROOT_PASSWORD environment variable is empty"),
            "{text}"
        );
        let (variables, notices) = translated(&[(ALLOW_NONE, "yes")], &[]).unwrap();
        assert_eq!(
            texts(&variables),
            [
                "ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379",
                "ETCD_DATA_DIR=/bitnami/etcd/data",
                "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379"
            ]
        );
        assert_eq!(notices.len(), 1, "{notices:?}");
    }

    #[test]
    fn the_password_of_root_is_taken_and_never_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "secret\n").unwrap();
        let path = file.path().to_str().unwrap();
        for variable in [(ROOT_PASSWORD, "secret"), ("ETCD_ROOT_PASSWORD_FILE", path)] {
            let (mut variables, mut notices) = (in_image(&[variable]), Vec::new());
            let password = translate(&mut variables, |_| false, &mut notices);
            let password = password.unwrap().root_password.unwrap();
            assert_eq!(*password.0, "secret");
            let shown = format!("{password:?} {variables:?} {notices:?}");
            assert!(!shown.contains("secret"), "{shown}");
            assert!(notices.is_empty(), "{notices:?}");
        }
    }

    #[test]
    fn a_new_cluster_may_begin_with_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let set = |name: &str| {
            let dir = dir.path().to_str().unwrap();
            let set = [
                (ALLOW_NONE, "yes"),
                (FROM_SNAPSHOT, "yes"),
                (SNAPSHOTS_DIR, dir),
                (SNAPSHOT_FILENAME, name),
            ];
            translate(&mut in_image(&set), |_| false, &mut Vec::new())
        };
        let refused = set("missing").unwrap_err().to_string();
        assert!(refused.contains("but no snapshot was found"), "{refused}");
        set("").expect_err("the directory is none");
        std::fs::write(dir.path().join("db"), "").unwrap();
        let found = set("db").unwrap().initial_snapshot;
        assert_eq!(found, Some(dir.path().join("db")));
    }

    #[test]
    fn defaults_give_way_to_what_is_given() {
        let set = [(ALLOW_NONE, "1"), ("ETCD_DATA_DIR", "/data")];
        let given = ["listen-client-urls", "advertise-client-urls"];
        let (variables, ..) = translated(&set, &given).unwrap();
        assert_eq!(texts(&variables), ["ETCD_DATA_DIR=/data"]);
    }

    #[test]
    fn values_may_come_from_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "from a file\n").unwrap();
        let path = file.path().to_str().unwrap();
        let set = [
            (ALLOW_NONE, "yes"),
            ("ETCD_NAME", "other"),
            ("ETCD_NAME_FILE", path),
            ("ETCD_LOG_LEVEL_FILE", "/nowhere"),
        ];
        let (variables, notices) = translated(&set, &[]).unwrap();
        assert!(texts(&variables).contains(&"ETCD_NAME=from a file".to_owned()));
        // That nobody needs a password, and the file that is not there.
        assert_eq!(notices.len(), 2, "{notices:?}");
    }

    #[test]
    fn any_flag_has_a_variable() {
        let set = [
            (ALLOW_NONE, "yes"),
            ("ETCD_CFG_MAX_TXN_OPS", "10"),
            ("ETCD_MAX_TXN_OPS", "20"),
            ("ETCD_CFG_PEER_CERT_FILE", "/cert"),
            ("ETCD_CFG_GRPC_KEEPALIVE_TIMEOUT", "3000000000"),
        ];
        let (variables, ..) = translated(&set, &[]).unwrap();
        let texts = texts(&variables);
        for expected in [
            "ETCD_MAX_TXN_OPS=10",
            "ETCD_PEER_CERT_FILE=/cert",
            "ETCD_GRPC_KEEPALIVE_TIMEOUT=3000000000ns",
        ] {
            assert!(
                texts.contains(&expected.to_owned()),
                "{expected}: {texts:?}"
            );
        }
        assert!(!texts.iter().any(|text| text.contains("=20")));
    }
}
