//! Warns of quotes and blanks that have become part of a path or a name, and of brackets that have
//! become part of a prefix.
//!
//! A shell removes them, but Docker's `--env-file` and some templates do not. The value is used as it
//! is, as in etcd, because an existing member may have its data under that path.

use crate::config::flags::{self, Key};
use crate::config::sources::precedence::FlagValues;

/// The options for which such a value is valid, and so causes no error. A file that must exist is not
/// among them.
const TEXTS: [Key<String>; 5] = [
    flags::NAME,
    flags::DATA_DIR,
    flags::WAL_DIR,
    flags::INITIAL_CLUSTER_TOKEN,
    flags::STELE_AUDIT_LOG,
];
const LISTS: [Key<Vec<String>>; 5] = [
    flags::LOG_OUTPUTS,
    flags::CLIENT_CERT_ALLOWED_HOSTNAME,
    flags::PEER_CERT_ALLOWED_CN,
    flags::PEER_CERT_ALLOWED_HOSTNAME,
    flags::STELE_CLIENT_CERT_ALLOWED_CN,
];

/// In a flag or a variable, YAML's form of a list gives prefixes that match no key.
const PREFIXES: [Key<Vec<String>>; 2] = [flags::STELE_AUDIT_LOG_PREFIXES, flags::STELE_TAKE_TURNS];

pub(in crate::config) fn check(values: &FlagValues, notices: &mut Vec<String>) {
    for key in TEXTS {
        notices.extend(notice(key.flag.name, &values.get(key)));
    }
    for key in LISTS {
        notices.extend(notice(key.flag.name, &values.get(key).join(",")));
    }
    for key in PREFIXES {
        let value = values.get(key).join(",");
        if value.starts_with('[') && value.ends_with(']') {
            notices.push(format!(
                "--{} is {value:?}, and the brackets count as part of the prefixes; if that is a \
                 mistake, leave them out",
                key.flag.name
            ));
        }
    }
}

fn notice(option: &str, value: &str) -> Option<String> {
    let problem = if value.starts_with(['"', '\'']) {
        "begins with a quote"
    } else if value.trim() != value {
        "begins or ends with white space"
    } else {
        return None;
    };
    Some(format!(
        "--{option} is {value:?}, which {problem}; the value is used as it is; if that is a mistake, \
         correct it, and first move any data that is stored under it"
    ))
}

#[cfg(test)]
mod tests {
    use crate::config::{Action, read};

    fn notices(variable: &str, value: &str) -> Vec<String> {
        match read([], [(variable.to_owned(), value.to_owned())]) {
            Ok(Action::Serve(config)) => config.notices,
            other => panic!("{variable}={value:?} gives {other:?}"),
        }
    }

    #[test]
    fn quotes_and_blanks_around_a_path_or_name_cause_a_warning() {
        for (variable, value, start) in [
            ("ETCD_DATA_DIR", "\"/data\"", r#"--data-dir is "\"/data\"""#),
            ("ETCD_DATA_DIR", "/data ", r#"--data-dir is "/data ""#),
            ("ETCD_WAL_DIR", "/wal\r", r#"--wal-dir is "/wal\r""#),
            ("ETCD_NAME", "'one'", r#"--name is "'one'""#),
            ("ETCD_LOG_OUTPUTS", "'a,b'", r#"--log-outputs is "'a,b'""#),
        ] {
            let notices = notices(variable, value);
            let is_expected = matches!(&notices[..], [only] if only.starts_with(start));
            assert!(is_expected, "{notices:?}");
        }
        assert!(notices("ETCD_DATA_DIR", "/ann's data").is_empty());
    }

    #[test]
    fn brackets_around_prefixes_cause_a_warning() {
        for variable in ["ETCD_STELE_TAKE_TURNS", "ETCD_STELE_AUDIT_LOG_PREFIXES"] {
            let warns = |value| notices(variable, value).concat().contains("the brackets");
            assert!(warns("[/a/]") && warns("[/a/,/b/]"), "{variable}");
            assert!(!warns("[tenant]/"), "{variable}");
        }
    }
}
