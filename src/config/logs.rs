//! Options for logging.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::source::Values;
use super::{ConfigError, flags, invalid, one_of};
use crate::logging::{self, AuditClass, AuditSettings, Format, Level, Output, Rotation};

pub(super) fn logs(
    values: &Values,
    notices: &mut Vec<String>,
) -> Result<logging::Settings, ConfigError> {
    one_of(values, flags::LOGGER, &["zap"])?;
    let format = match values.get(flags::LOG_FORMAT).as_str() {
        "" | "json" => Format::Json,
        "console" => Format::Console,
        other => {
            return invalid(format!(
                "unknown log format: {other}, supported values json, console"
            ));
        }
    };
    let names = values.get(flags::LOG_OUTPUTS);
    if names.len() > 1 && names.iter().any(|name| name == "default") {
        return invalid("multi logoutput for \"default\" is not supported yet");
    }
    let mut outputs: Vec<Output> = names.iter().map(|name| Output::from_name(name)).collect();
    if outputs.is_empty() {
        outputs.push(Output::Stderr);
    }
    let rotation = match values.get(flags::ENABLE_LOG_ROTATION) {
        true => {
            check_single_file(&outputs)?;
            Some(rotation(values, notices)?)
        }
        false => None,
    };
    Ok(logging::Settings {
        level: level(&values.get(flags::LOG_LEVEL))?,
        format,
        outputs,
        rotation,
    })
}

/// Settings of the audit log, if it is enabled. It is always rotated.
pub(super) fn audit(
    values: &Values,
    notices: &mut Vec<String>,
) -> Result<Option<AuditSettings>, ConfigError> {
    let Some(path) = super::path(values, flags::STELE_AUDIT_LOG) else {
        return Ok(None);
    };
    let class = |name: &String| {
        let mut known = AuditClass::NAMES.iter();
        match known.find(|(known, _)| known == name) {
            Some((_, class)) => Ok(*class),
            None => invalid(format!(
                "--stele-audit-log-classes has {name:?}, must be of: read, write, auth, admin"
            )),
        }
    };
    let classes = values.get(flags::STELE_AUDIT_LOG_CLASSES);
    let prefixes = values.get(flags::STELE_AUDIT_LOG_PREFIXES);
    Ok(Some(AuditSettings {
        path,
        rotation: rotation(values, notices)?,
        classes: classes.iter().map(class).collect::<Result<_, _>>()?,
        prefixes: prefixes.into_iter().map(String::into_bytes).collect(),
    }))
}

/// Parses a log level, ignoring case as etcd does.
fn level(text: &str) -> Result<Level, ConfigError> {
    match text.to_ascii_lowercase().as_str() {
        "debug" => Ok(Level::Debug),
        "info" | "" => Ok(Level::Info),
        "warn" | "warning" => Ok(Level::Warn),
        // `Error` is our highest level and includes fatal errors.
        "error" | "dpanic" | "panic" | "fatal" => Ok(Level::Error),
        _ => invalid(format!(
            "--log-level is {text:?}, must be one of: debug, info, warn, error, panic, fatal"
        )),
    }
}

/// The keys of `--log-rotation-config-json`. Unknown keys are ignored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RotationOptions {
    /// In megabytes. 0 means 100.
    maxsize: u64,
    /// In days. 0 means forever.
    maxage: u64,
    /// 0 keeps all files.
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

const DEFAULT_MAX_MEGABYTES: u64 = 100;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn check_single_file(outputs: &[Output]) -> Result<(), ConfigError> {
    let files = outputs
        .iter()
        .filter(|output| matches!(output, Output::File(_)));
    if files.count() != 1 {
        return invalid(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        );
    }
    Ok(())
}

fn rotation(values: &Values, notices: &mut Vec<String>) -> Result<Rotation, ConfigError> {
    let options = values.get(flags::LOG_ROTATION_CONFIG_JSON);
    let options: Map<String, Value> = match serde_json::from_str(&options) {
        Ok(options) => options,
        Err(error) if error.is_data() => {
            return invalid(format!("invalid log rotation config: {error}"));
        }
        Err(error) => {
            return invalid(format!("improperly formatted log rotation config: {error}"));
        }
    };
    // Go matches JSON keys case-insensitively.
    let options = options.into_iter();
    let options = options.map(|(key, value)| (key.to_ascii_lowercase(), value));
    let options: RotationOptions = match serde_json::from_value(Value::Object(options.collect())) {
        Ok(options) => options,
        Err(error) => return invalid(format!("invalid log rotation config: {error}")),
    };
    if options.localtime {
        notices.push("names of rotated log files are in UTC, whatever localtime says".to_owned());
    }
    let megabytes = match options.maxsize {
        0 => DEFAULT_MAX_MEGABYTES,
        megabytes => megabytes,
    };
    let days = u32::try_from(options.maxage).unwrap_or(u32::MAX);
    Ok(Rotation {
        max_bytes: megabytes.saturating_mul(1 << 20),
        max_age: (days > 0).then(|| DAY.saturating_mul(days)),
        max_backups: Some(options.maxbackups).filter(|count| *count > 0),
        compresses: options.compress,
    })
}
