//! Translates the variables of Bitnami's etcd image into etcd's own.
//!
//! Compose files and charts written for that image configure it by variables that etcd does not
//! know: `ALLOW_NONE_AUTHENTICATION`, `ETCD_ROOT_PASSWORD`, `ETCD_CFG_...`, and `..._FILE` for
//! secrets. Bitnami's image handles them in shell scripts. stele reads them itself, which lets it
//! set the root password before it serves any client.
//!
//! These variables take effect only if [`SWITCH`] is set, as it is in stele's image. Elsewhere
//! stele ignores them as etcd does, because they may be meant for another program, such as a backup
//! script.
//!
//! The names, defaults and error texts are from `libetcd.sh` and `etcd-env.sh` in Bitnami's image.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::precedence::{Variables, value_of};
use crate::config::flags::{self, FLAGS, Flag, variable};
use crate::config::value::FlagKind;
use crate::config::{ConfigError, Password, invalid};

/// stele's image sets this to `yes` with `ENV`, so it is set even if the entry point is overridden.
const SWITCH: &str = "STELE_BITNAMI_VARIABLES";

/// Variables that only Bitnami's image has. Setting any of them enables Bitnami's defaults and
/// checks.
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

/// etcd's variables that have a `_FILE` variant. All variables in [`OWN`] have one too.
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

pub(in crate::config) const DATA_DIR: &str = "/bitnami/etcd/data";

/// Bitnami's defaults, as pairs of flag name and value.
const DEFAULTS: &[(&str, &str)] = &[
    ("data-dir", DATA_DIR),
    ("listen-client-urls", "http://0.0.0.0:2379"),
    ("advertise-client-urls", "http://127.0.0.1:2379"),
];

const DEFAULT_SNAPSHOTS_DIR: &str = "/init-snapshot";

/// If a configuration file is mounted here, the server uses it.
const MOUNTED_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";

/// A variable with this prefix can set any flag. It overrides etcd's own variable for that flag.
const ANY_FLAG: &str = "ETCD_CFG_";

/// The settings for which etcd has no option.
#[derive(Debug, Default)]
pub(crate) struct BitnamiSettings {
    pub(crate) root_password: Option<Password>,
    pub(crate) initial_snapshot: Option<PathBuf>,
    /// Whether the data directory is only Bitnami's default, so that another may replace it.
    pub(crate) has_default_data_dir: bool,
}

/// Replaces Bitnami's variables in `variables` with etcd's. `is_given` says whether a flag is on
/// the command line. Bitnami's default is not applied to such a flag, because defaults are set as
/// variables, and setting both a flag and its variable is an error.
///
/// # Errors
/// If a required password or snapshot is missing, or if ignoring the variables would
/// hide existing data.
pub(crate) fn translate(
    variables: &mut Variables,
    is_given: impl Fn(&str) -> bool,
    notices: &mut Vec<String>,
) -> Result<BitnamiSettings, ConfigError> {
    // An empty variable counts as unset.
    variables.retain(|name, value| !value.is_empty() || !is_own(name));
    let own = Vec::from_iter(variables.keys().filter(|name| is_own(name)).cloned());
    if own.is_empty() {
        return Ok(BitnamiSettings::default());
    }
    if !is_yes(variables, SWITCH) {
        check_no_hidden_data(Path::new(DATA_DIR), variables, is_given)?;
        variables.retain(|name, _| !is_own(name));
        notices.push(format!(
            "variables of Bitnami's image are ignored: {}; set {SWITCH}=yes to use them",
            own.join(", ")
        ));
        return Ok(BitnamiSettings::default());
    }
    read_files(variables, notices);
    check(variables, notices)?;
    let password = |text: &str| Password(Zeroizing::new(text.to_owned()));
    take_any_flags(variables);
    let bitnami = BitnamiSettings {
        root_password: value_of(variables, ROOT_PASSWORD).map(password),
        initial_snapshot: initial_snapshot(variables)?,
        // On Kubernetes, `docker/members` has already judged the member by Bitnami's directory.
        has_default_data_dir: !is_given("data-dir")
            && value_of(variables, "ETCD_DATA_DIR").is_none()
            && !is_yes(variables, "ETCD_ON_K8S"),
    };
    variables.retain(|name, _| !OWN.contains(&name.as_str()));
    for (flag, default) in DEFAULTS {
        if value_of(variables, &variable(flag)).is_none() && !is_given(flag) {
            variables.insert(variable(flag), (*default).to_owned());
        }
    }
    let file = variable("config-file");
    if Path::new(MOUNTED_FILE).exists() {
        variables.entry(file).or_insert(MOUNTED_FILE.to_owned());
    }
    Ok(bitnami)
}

fn is_own(name: &str) -> bool {
    let plain = name.strip_suffix("_FILE").unwrap_or(name);
    OWN.contains(&name) || OWN.contains(&plain) || flag_of(name).is_some()
}

/// Fails if existing data would be overlooked. A member that ran with Bitnami's defaults has its
/// data in `dir`. Without those defaults, it would serve an empty database from another directory.
fn check_no_hidden_data(
    dir: &Path,
    variables: &Variables,
    is_given: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    let is_set = |flag| is_given(flag) || value_of(variables, &variable(flag)).is_some();
    let dir = value_of(variables, "ETCD_CFG_DATA_DIR").map_or(dir, Path::new);
    if is_set("data-dir") || is_set("config-file") || !crate::config::may_have_data(dir) {
        return Ok(());
    }
    invalid(format!(
        "{} contains data, but the variables of Bitnami's image are switched off; \
         set {SWITCH}=yes, or choose a directory with --data-dir",
        dir.display()
    ))
}

fn is_yes(variables: &Variables, name: &str) -> bool {
    let value = value_of(variables, name).unwrap_or_default();
    matches!(value.to_ascii_lowercase().as_str(), "1" | "yes" | "true")
}

/// For each variable `X_FILE`, reads the file that it points to and sets `X` to the content.
fn read_files(variables: &mut Variables, notices: &mut Vec<String>) {
    for name in OWN.iter().chain(FROM_FILES) {
        let from_file = format!("{name}_FILE");
        let Some(path) = value_of(variables, &from_file).map(str::to_owned) else {
            continue;
        };
        variables.shift_remove(&from_file);
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                let text = text.trim_end_matches('\n');
                // Bitnami's image keeps it too, so stored passwords may end with it.
                if text.ends_with('\r') {
                    notices.push(format!(
                        "{from_file}: {path} has Windows line ends, so {name} ends with a carriage \
                         return; save the file with Unix line ends"
                    ));
                }
                variables.insert((*name).into(), text.into());
            }
            Err(error) => notices.push(format!("{from_file} is ignored: {path}: {error}")),
        }
    }
}

fn check(variables: &Variables, notices: &mut Vec<String>) -> Result<(), ConfigError> {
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
            "{DISASTER_RECOVERY} has no effect: restore a cluster that has lost its quorum \
             from a snapshot"
        ));
    }
    Ok(())
}

/// The snapshot that a new cluster starts from. A missing file is an error even on a restart.
fn initial_snapshot(variables: &Variables) -> Result<Option<PathBuf>, ConfigError> {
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
fn take_any_flags(variables: &mut Variables) {
    let mut taken = Vec::from_iter(variables.extract_if(.., |name, _| flag_of(name).is_some()));
    // If two variables set one flag, the one with the shorter name wins. Without a fixed rule, the
    // certificate could come from `ETCD_CFG_CERT_FILE` while the key comes from
    // `ETCD_CFG_CLIENT_KEY_FILE`.
    taken.sort_by_key(|(name, _)| Reverse(name.len()));
    for (name, mut value) in taken {
        let flag = flag_of(&name).expect("only variables with a flag were taken");
        // These variables follow the configuration file's syntax: a bare number means nanoseconds.
        if flag.kind == FlagKind::Duration && value.bytes().all(|b| b.is_ascii_digit()) {
            value.push_str("ns");
        }
        variables.insert(variable(flag.name), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{config, error, variables};

    const IN_IMAGE: &str = "STELE_BITNAMI_VARIABLES=yes ALLOW_NONE_AUTHENTICATION=yes";

    #[test]
    fn variables_of_etcd_and_kubernetes_are_unchanged() {
        let others = "ETCD_NAME=a ETCD_CERT_FILE=/cert ETCD_CFG_SERVICE_PORT=80";
        let before = variables(&format!("{SWITCH}=yes {others}"));
        let (mut after, mut notices) = (before.clone(), Vec::new());
        translate(&mut after, |_| false, &mut notices).unwrap();
        assert_eq!((after, notices), (before, vec![]));
    }

    #[test]
    fn outside_the_image_each_variable_is_only_named_in_a_notice() {
        for name in [OWN, &["ETCD_CFG_NAME", "ETCD_ROOT_PASSWORD_FILE"]].concat() {
            let config = config(&format!("{name}=true --data-dir=d"));
            assert_eq!(config.auth.root_password, None, "{name}");
            assert_eq!((&*config.given, config.notices.len()), ("--data-dir=d", 1));
            assert!(config.notices[0].contains(&format!("{name}; set {SWITCH}=yes")));
        }
    }

    #[test]
    fn ignoring_the_variables_does_not_hide_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_str().unwrap();
        let line = format!("ETCD_CFG_DATA_DIR={path}");
        config(&line);
        std::fs::create_dir(dir.path().join("member")).unwrap();
        let error = error(&line);
        assert!(error.contains(path) && error.contains(SWITCH), "{error}");
        config(&format!("{line} --data-dir=d"));
        check_no_hidden_data(dir.path(), &Variables::new(), |_| false).unwrap_err();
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
            ("ETCD_CFG_PEER_CERT_FILE", "peer-cert-file"),
            ("ETCD_CFG_PEER_CLIENT_CERT_FILE", "peer-client-cert-file"),
        ] {
            assert_eq!(flag_of(name).unwrap().name, flag);
        }
        let mut both = variables("ETCD_CFG_KEY_FILE=a ETCD_CFG_CLIENT_KEY_FILE=b");
        take_any_flags(&mut both);
        assert_eq!(both, variables("ETCD_KEY_FILE=a"));
    }

    #[test]
    fn a_start_without_password_must_be_allowed() {
        let error = error(&format!("{SWITCH}=yes ETCD_ON_K8S=yes {ALLOW_NONE}=no"));
        assert!(error.starts_with("The ETCD_ROOT_PASSWORD environment variable is empty"));
        assert_eq!(config(IN_IMAGE).notices.len(), 1);
    }

    #[test]
    fn the_root_password_is_read_and_never_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "secret\n").unwrap();
        for rest in ["=secret", &format!("_FILE={}", file.path().display())] {
            let config = config(&format!("{SWITCH}=yes {ROOT_PASSWORD}{rest}"));
            assert!(!format!("{config:?}").contains("secret"));
            assert_eq!(*config.auth.root_password.unwrap().0, "secret");
            assert_eq!(config.notices, [""; 0]);
        }
    }

    #[test]
    fn a_new_cluster_may_begin_with_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display();
        let no_name = format!("{IN_IMAGE} {FROM_SNAPSHOT}=yes {SNAPSHOTS_DIR}={path}");
        let line = format!("{no_name} {SNAPSHOT_FILENAME}=db");
        assert!(error(&no_name).contains("but no snapshot was found"));
        assert!(error(&line).contains("but no snapshot was found"));
        std::fs::write(dir.path().join("db"), "").unwrap();
        assert_eq!(config(&line).initial_snapshot, Some(dir.path().join("db")));
    }

    #[test]
    fn flags_and_variables_override_the_defaults() {
        let defaults = "--data-dir=/bitnami/etcd/data --listen-client-urls=http://0.0.0.0:2379 \
                        --advertise-client-urls=http://127.0.0.1:2379";
        assert_eq!(config(IN_IMAGE).given, defaults);
        let urls = "--listen-client-urls=http://localhost:1 --advertise-client-urls=http://a:1";
        let line = format!("{SWITCH}=yes {ALLOW_NONE}=1 ETCD_DATA_DIR=/data {urls}");
        assert_eq!(config(&line).given, format!("--data-dir=/data {urls}"));
    }

    #[test]
    fn values_may_come_from_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "from a file\n").unwrap();
        let config = config(&format!(
            "{IN_IMAGE} ETCD_NAME=other ETCD_NAME_FILE={} ETCD_LOG_LEVEL_FILE=/nowhere",
            file.path().display()
        ));
        assert_eq!(config.name, "from a file");
        // One notice is about the missing file, and one about the missing password.
        assert_eq!(config.notices.len(), 2, "{:?}", config.notices);
    }

    #[test]
    fn any_flag_has_a_variable() {
        let config = config(&format!(
            "{IN_IMAGE} ETCD_CFG_MAX_TXN_OPS=10 ETCD_MAX_TXN_OPS=20 \
             ETCD_CFG_GRPC_KEEPALIVE_TIMEOUT=3000000000"
        ));
        assert_eq!(config.max_txn_ops, 10);
        assert_eq!(config.connections.ping_timeout.as_millis(), 3000);
    }
}
