//! Reads the prefixes of `--stele-take-turns`.
//!
//! A prefix that matches no key would turn the option off without a sign, so the usual mistakes are
//! refused. A value that may be meant as it is causes only a warning.

use crate::config::sources::precedence::FlagValues;
use crate::config::value::split_list;
use crate::config::{ConfigError, flags, invalid};

const SWITCH_VALUES: [&str; 8] = ["true", "false", "on", "off", "yes", "no", "1", "0"];

/// Empty if the option is missing or empty.
pub(crate) fn prefixes(values: &FlagValues) -> Result<Vec<String>, ConfigError> {
    let text = values.get(flags::STELE_TAKE_TURNS).join(",");
    let prefixes = split_list(&text);
    if let Some(mistake) = prefixes.iter().find_map(|prefix| mistake_in(prefix)) {
        return invalid(format!(
            "--stele-take-turns is {text:?}, but {mistake}; give the beginnings of keys, \
             separated by commas, such as /registry/resourcequotas/, or leave the option out"
        ));
    }
    Ok(prefixes)
}

/// Warns of each item of a YAML list that is split.
pub(in crate::config) fn check(values: &FlagValues, notices: &mut Vec<String>) {
    for item in values.get(flags::STELE_TAKE_TURNS) {
        if item.contains(',') {
            notices.push(format!(
                "the item {item:?} of stele-take-turns is split at each comma, because a prefix \
                 cannot contain one; write one prefix in each item"
            ));
        }
    }
}

fn mistake_in(prefix: &str) -> Option<&'static str> {
    if SWITCH_VALUES.contains(&prefix.to_ascii_lowercase().as_str()) {
        Some("the option is not a switch")
    } else if prefix.starts_with("--") {
        Some("that is another option")
    } else if prefix.contains(['"', '\'', '“', '”', '‘', '’']) {
        Some("a prefix must not contain quotes")
    } else if prefix.contains('*') {
        Some("a prefix has no wildcards")
    } else if prefix.contains(|it: char| it.is_whitespace() || it.is_control()) {
        Some("a prefix must not contain white space or control characters")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::config;
    use crate::config::{Action, read};

    fn prefixes(text: &str) -> Result<Vec<String>, String> {
        read_prefixes(format!("--stele-take-turns={text}"))
    }

    fn read_prefixes(argument: String) -> Result<Vec<String>, String> {
        match read([argument], []) {
            Ok(Action::Serve(config)) => Ok(config.turn_prefixes.clone()),
            other => Err(other.unwrap_err().to_string()),
        }
    }

    #[test]
    fn prefixes_are_separated_by_commas() {
        assert_eq!(prefixes("/a/").unwrap(), ["/a/"]);
        assert_eq!(prefixes("[a]/,[b]").unwrap(), ["[a]/", "[b]"]);
        assert_eq!(prefixes("/a/, zähler\r").unwrap(), ["/a/", "zähler"]);
    }

    #[test]
    fn an_empty_text_is_no_prefix() {
        assert!(prefixes("").unwrap().is_empty());
        assert_eq!(prefixes("/a/, ,/b/,").unwrap(), ["/a/", "/b/"]);
    }

    #[test]
    fn a_file_may_have_a_list_or_a_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (yaml, expected) in [
            ("[/a/, /b/]", &["/a/", "/b/"][..]),
            ("\n  - /a/\n  - ''", &["/a/"]),
            ("/a/,/b/", &["/a/", "/b/"]),
            ("2027", &["2027"]),
            ("[]", &[]),
            ("''", &[]),
        ] {
            std::fs::write(&file, format!("stele-take-turns: {yaml}\n")).unwrap();
            let argument = format!("--config-file={}", file.path().display());
            assert_eq!(read_prefixes(argument).unwrap(), expected, "{yaml}");
        }
    }

    #[test]
    fn a_file_that_may_mean_other_prefixes_starts_with_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (yaml, expected, warning) in [
            ("1.10", &["1.1"][..], Some("is read as the number 1.1")),
            ("'1.10'", &["1.10"], None),
            ("['a,b/']", &["a", "b/"], Some("is split at each comma")),
            ("a,b/", &["a", "b/"], None),
        ] {
            std::fs::write(&file, format!("stele-take-turns: {yaml}\n")).unwrap();
            let config = config(&format!("--config-file={}", file.path().display()));
            assert_eq!(config.turn_prefixes, expected);
            match warning {
                Some(words) => assert!(config.notices.concat().contains(words), "{yaml}"),
                None => assert_eq!(config.notices, [""; 0]),
            }
        }

        std::fs::write(&file, "stele-take-turns: [2027]\n").unwrap();
        let argument = format!("--config-file={}", file.path().display());
        assert!(read_prefixes(argument).unwrap_err().contains("in quotes"));
    }

    #[test]
    fn a_malformed_prefix_is_refused() {
        for (text, mistake) in [
            ("true", "not a switch"),
            ("On", "not a switch"),
            ("--name=a", "another option"),
            ("\"/a/\"", "quotes"),
            ("/a/*", "wildcards"),
            ("/a/ /b/", "white space"),
            ("/a/\u{1b}", "control characters"),
        ] {
            let error = prefixes(text).unwrap_err();
            assert!(error.contains(&format!("{text:?}")), "{error}");
            assert!(error.contains(mistake), "{error}");
        }
    }
}
