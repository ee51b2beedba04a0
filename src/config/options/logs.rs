//! Options for logging.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tracing::Level;

use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};
use crate::logging::{AuditClass, AuditSettings, LogFormat, LogOutput, LogSettings, Rotation};

pub(crate) fn logs(
    values: &FlagValues,
    notices: &mut Vec<String>,
) -> Result<LogSettings, ConfigError> {
    let logger = values.get(flags::LOGGER);
    if logger != "zap" {
        return invalid(format!("--logger is {logger:?}, must be one of: zap"));
    }
    let format = match values.get(flags::LOG_FORMAT).as_str() {
        "" | "json" => LogFormat::Json,
        "console" => LogFormat::Console,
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
    let mut outputs: Vec<LogOutput> = names
        .iter()
        .map(|name| LogOutput::from_name(name))
        .collect();
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }
    let rotates = values.get(flags::ENABLE_LOG_ROTATION);
    let is_file = |output: &&LogOutput| matches!(output, LogOutput::File(_));
    if rotates && outputs.iter().filter(is_file).count() != 1 {
        return invalid(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        );
    }
    Ok(LogSettings {
        rotation: rotates.then(|| rotation(values, notices)).transpose()?,
        level: level(&values.get(flags::LOG_LEVEL))?,
        format,
        outputs,
    })
}

/// Returns the audit log's settings if it is enabled. The audit log is always rotated.
pub(crate) fn audit(
    values: &FlagValues,
    notices: &mut Vec<String>,
) -> Result<Option<AuditSettings>, ConfigError> {
    let Some(path) = crate::config::path(values, flags::STELE_AUDIT_LOG) else {
        return Ok(None);
    };
    let class = |name: &String| match name.as_str() {
        "read" => Ok(AuditClass::Read),
        "write" => Ok(AuditClass::Write),
        "auth" => Ok(AuditClass::Auth),
        "admin" => Ok(AuditClass::Admin),
        _ => invalid(format!(
            "--stele-audit-log-classes has {name:?}, but each class must be one of: \
             read, write, auth, admin"
        )),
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
        "debug" => Ok(Level::DEBUG),
        "info" | "" => Ok(Level::INFO),
        "warn" | "warning" => Ok(Level::WARN),
        // `ERROR` is our highest level and includes fatal errors.
        "error" | "dpanic" | "panic" | "fatal" => Ok(Level::ERROR),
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

fn parse_rotation(json: &str) -> serde_json::Result<RotationOptions> {
    let options = serde_json::from_str::<Map<String, Value>>(json)?.into_iter();
    // Go matches JSON keys case-insensitively.
    let options = options.map(|(key, value)| (key.to_ascii_lowercase(), value));
    serde_json::from_value(options.collect())
}

fn rotation(values: &FlagValues, notices: &mut Vec<String>) -> Result<Rotation, ConfigError> {
    let json = values.get(flags::LOG_ROTATION_CONFIG_JSON);
    let options = parse_rotation(&json).or_else(|error| match error.is_data() {
        true => invalid(format!("invalid log rotation config: {error}")),
        false => invalid(format!("improperly formatted log rotation config: {error}")),
    })?;
    if options.localtime {
        notices.push(
            "localtime in --log-rotation-config-json is ignored; rotated files are named in UTC"
                .to_owned(),
        );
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
