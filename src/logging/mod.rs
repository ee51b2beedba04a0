//! Writes the log in etcd's format, so that tools for etcd's logs can read it. Each line is a JSON
//! object that begins with `level`, `ts`, `caller` and `msg`. With `--log-format=console`, these
//! fields are separated by tabs. On a terminal, errors are plain text.
//!
//! All code logs through `tracing`. This file filters and formats the events and chooses their
//! outputs. [`outbox`] writes the lines on a thread of its own, and [`ending`] waits for the last ones.
//! [`rotation`] rotates log files. [`audit`] is a separate log of client calls.

mod audit;
mod ending;
mod escape;
mod outbox;
mod rotation;

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use thiserror::Error;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::state::storage::data_dir::pinned::with_real_paths;
pub(crate) use audit::{AuditClass, AuditLog, AuditSettings};
pub(crate) use ending::flush;
pub(crate) use escape::{escape_controls, is_control_or_direction};
pub(crate) use outbox::Outbox;
use rotation::RotatingFile;
pub(crate) use rotation::Rotation;

/// The `tracing` target for errors that end the process. They get the level `fatal`, as in etcd.
pub(crate) const FATAL: &str = "stele::fatal";

/// Limit on one output's queued lines: a few megabytes. All calls in flight can be slow at once.
const MAX_LINES: usize = 16_384;

/// What to log, how and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// The least severe level that is logged.
    pub level: Level,
    pub format: LogFormat,
    pub outputs: Vec<LogOutput>,
    /// How to rotate the log file. With rotation, `outputs` contains only one file.
    pub rotation: Option<Rotation>,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings {
            level: Level::INFO,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Json,
    Console,
}

/// Where lines go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOutput {
    Stdout,
    Stderr,
    /// Opened for appending, and created if missing.
    File(PathBuf),
}

impl LogOutput {
    /// Parses an entry of `--log-outputs`. `systemd/journal` maps to stderr, because the journal
    /// captures a service's stderr.
    pub fn from_name(name: &str) -> LogOutput {
        match name {
            "stdout" => LogOutput::Stdout,
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            name => {
                let url = name.strip_prefix("file://");
                let path = url.map(|rest| rest.strip_prefix("localhost").unwrap_or(rest));
                let path = path.filter(|path| path.starts_with('/'));
                LogOutput::File(path.unwrap_or(name).into())
            }
        }
    }
}

#[derive(Debug, Error)]
pub(crate) enum OpenLogError {
    #[error("cannot open log file {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot start the thread that writes the log: {0}")]
    Thread(io::Error),
}

/// Installs the global logger and a hook that logs panics. Only the first call takes effect,
/// because tests start several servers in one process.
pub(crate) fn init(settings: &LogSettings) -> Result<(), OpenLogError> {
    let outboxes = start_outboxes(settings)?;
    if subscriber(settings, outboxes.clone()).try_init().is_ok() {
        ending::install(outboxes);
    }
    Ok(())
}

fn start_outboxes(settings: &LogSettings) -> Result<Arc<[Outbox]>, OpenLogError> {
    let mut outboxes = Vec::new();
    for output in settings.outputs.clone() {
        let mut sink: Box<dyn Write + Send> = match output {
            LogOutput::Stdout => Box::new(io::stdout()),
            LogOutput::Stderr => Box::new(io::stderr()),
            LogOutput::File(path) => open_file(&path, settings.rotation.clone())
                .map_err(|source| OpenLogError::File { path, source })?,
        };
        let format = settings.format;
        let report = move |lost| loss_report(lost, format);
        // There is nowhere left to report a write error.
        let write = move |line: &str| _ = sink.write_all(line.as_bytes());
        let outbox = Outbox::start(MAX_LINES, report, write);
        outboxes.push(outbox.map_err(OpenLogError::Thread)?);
    }
    Ok(outboxes.into())
}

fn subscriber(
    settings: &LogSettings,
    outboxes: Arc<[Outbox]>,
) -> impl Subscriber + Send + Sync + use<> {
    let layer = LineLayer {
        format: settings.format,
        is_terminal: match settings.outputs[..] {
            [LogOutput::Stdout] => io::stdout().is_terminal(),
            [LogOutput::Stderr] => io::stderr().is_terminal(),
            _ => false,
        },
        outboxes,
    };
    // Keep only warnings and errors from libraries, because their debug output would bury ours.
    // rustls warns of harmless habits of clients, such as an IP address as the server's name, on
    // every connection. `net` logs the handshakes that fail.
    let rustls = if settings.level >= Level::DEBUG {
        Level::WARN
    } else {
        Level::ERROR
    };
    let targets = Targets::new()
        .with_default(settings.level.min(Level::WARN))
        .with_target("rustls", rustls)
        .with_target("stele", settings.level);
    tracing_subscriber::registry().with(targets).with(layer)
}

fn open_file(path: &Path, rotation: Option<Rotation>) -> io::Result<Box<dyn Write + Send>> {
    Ok(match rotation {
        Some(rotation) => {
            // As in etcd, a missing directory is created only if rotation is enabled.
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            Box::new(RotatingFile::open(path, rotation)?)
        }
        None => Box::new(OpenOptions::new().create(true).append(true).open(path)?),
    })
}

/// Formats each event as a line and queues it. Ignores spans.
struct LineLayer {
    format: LogFormat,
    /// Whether the only output is a terminal.
    is_terminal: bool,
    /// One for each output, so that a stalled output does not stall the others.
    outboxes: Arc<[Outbox]>,
}

impl<S: Subscriber> Layer<S> for LineLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let line = match *event.metadata().level() {
            Level::ERROR if self.is_terminal => Line::of(event).plain_text(),
            _ => Line::of(event).format(self.format),
        };
        let line = escape_controls(&line);
        for outbox in self.outboxes.iter() {
            if *event.metadata().level() == Level::ERROR {
                outbox.offer_error(line.to_string());
            } else {
                outbox.offer(line.to_string());
            }
        }
    }
}

/// The warning that gives the number of dropped lines.
fn loss_report(lost: u64, format: LogFormat) -> String {
    let report = Line {
        level: "warn",
        caller: "logging/outbox.rs".to_owned(),
        message: "dropped log lines, because the log output is blocked or too slow".to_owned(),
        fields: vec![("lines", lost.into())],
    };
    report.format(format)
}

struct Line {
    level: &'static str,
    /// `file:line`, relative to `src/`.
    caller: String,
    message: String,
    fields: Vec<(&'static str, Value)>,
}

impl Line {
    fn of(event: &Event<'_>) -> Line {
        let metadata = event.metadata();
        let file = metadata.file().and_then(|file| file.rsplit("src/").next());
        let mut line = Line {
            level: match *metadata.level() {
                Level::ERROR if metadata.target() == FATAL => "fatal",
                Level::ERROR => "error",
                Level::WARN => "warn",
                Level::INFO => "info",
                _ => "debug",
            },
            caller: match file.zip(metadata.line()) {
                Some((file, line)) => format!("{file}:{line}"),
                None => metadata.target().to_owned(),
            },
            message: String::new(),
            fields: Vec::new(),
        };
        event.record(&mut line);
        line
    }

    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match (field.name(), value.into()) {
            ("message", Value::String(text)) => self.message = text,
            // Skip the metadata that the `log` bridge adds.
            (name, _) if name.starts_with("log.") => {}
            other => self.fields.push(other),
        }
    }

    fn format(self, format: LogFormat) -> String {
        let (time, level, caller, message) = (timestamp(), self.level, self.caller, self.message);
        if format == LogFormat::Console {
            let message = message.replace('\n', "\\n");
            let mut text = format!("{time}\t{level}\t{caller}\t{message}");
            if !self.fields.is_empty() {
                text += &format!("\t{}", Value::from_iter(self.fields));
            }
            return text + "\n";
        }
        // Build the text by hand, because a JSON map would sort the fields.
        let mut text = format!(r#"{{"level":"{level}","ts":"{time}""#);
        let first = [("caller", caller.into()), ("msg", message.into())];
        for (name, value) in first.into_iter().chain(self.fields) {
            text += &format!(",{}:{value}", Value::from(name));
        }
        text + "}\n"
    }

    /// The message, then each field on a line of its own.
    fn plain_text(self) -> String {
        let mut text = format!("stele: {}\n", self.message);
        for (name, value) in self.fields {
            text += &match value {
                Value::String(value) => format!("  {name}: {}\n", value.replace('\n', "\n  ")),
                value => format!("  {name}: {value}\n"),
            };
        }
        text
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, with_real_paths(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
}

/// UTC, to the microsecond: `2026-07-29T10:00:00.123456Z`.
pub(crate) fn timestamp() -> String {
    let mut text = String::with_capacity(27);
    // Writing to a String cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut text));
    text
}

#[cfg(test)]
mod tests {
    use tracing::{debug, error, info, warn};

    use super::*;

    /// Runs the closure and returns what it logs. Digits in the time and the caller become zeros.
    fn line(format: LogFormat, log: impl FnOnce()) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = LogSettings {
            format,
            outputs: vec![LogOutput::File(file.path().into())],
            ..LogSettings::default()
        };
        let outboxes = start_outboxes(&settings).unwrap();
        tracing::subscriber::with_default(subscriber(&settings, outboxes), log);
        let text = fs::read_to_string(file).unwrap();
        let (head, rest) = text.split_at(text.find(".rs:").map_or(0, |at| at + ".rs:000".len()));
        head.replace(char::is_numeric, "0") + rest
    }

    #[test]
    fn json_lines_have_the_shape_of_etcd() {
        let log = || warn!(id = "8e9e", ms = 5_u64, ok = true, "slow \"apply\"");
        let head =
            r#""level":"warn","ts":"0000-00-00T00:00:00.000000Z","caller":"logging/mod.rs:000""#;
        let rest = r#""msg":"slow \"apply\"","id":"8e9e","ms":5,"ok":true"#;
        assert_eq!(line(LogFormat::Json, log), format!("{{{head},{rest}}}\n"));
    }

    #[test]
    fn console_lines_are_separated_by_tabs() {
        assert_eq!(
            line(LogFormat::Console, || info!(revision = 7, "compacted")),
            "0000-00-00T00:00:00.000000Z\tinfo\tlogging/mod.rs:000\tcompacted\t{\"revision\":7}\n"
        );
    }

    #[test]
    fn no_format_has_raw_control_or_direction_characters() {
        for format in [LogFormat::Json, LogFormat::Console] {
            let line = line(format, || warn!(user = "a\u{9b}\u{202e}", "b\n\u{202e}"));
            assert!(line.contains(r"a\u009b\u202e"), "{line:?}");
            assert!(line.contains(r"b\n\u202e"), "{line:?}");
        }
    }

    #[test]
    fn errors_that_end_the_process_are_fatal() {
        let line = line(LogFormat::Json, || error!(target: FATAL, "cannot start"));
        assert!(line.starts_with(r#"{"level":"fatal","ts":""#), "{line}");
    }

    #[test]
    fn lower_levels_and_chatty_libraries_are_left_out() {
        assert_eq!(line(LogFormat::Json, || debug!("detail")), "");
        assert_eq!(line(LogFormat::Json, || info!(target: "h2", "frame")), "");
        let sni = || warn!(target: "rustls::msgs::handshake", "Illegal SNI extension");
        assert_eq!(line(LogFormat::Json, sni), "");
    }

    #[test]
    fn a_stalled_output_does_not_stall_the_others() {
        use std::os::fd::AsRawFd as _;
        use std::time::{Duration, Instant};

        let (unread, pipe) = io::pipe().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let paths = [
            format!("/proc/self/fd/{}", pipe.as_raw_fd()).into(),
            file.path().into(),
        ];
        let settings = LogSettings {
            outputs: paths.map(LogOutput::File).into(),
            ..LogSettings::default()
        };
        let outboxes = start_outboxes(&settings).unwrap();
        tracing::subscriber::with_default(subscriber(&settings, outboxes), move || {
            // Closing the pipe at the end releases its writer.
            let _unread = unread;
            warn!("{}", "more than a pipe holds".repeat(50_000));
            warn!("the last line");
            let began = Instant::now();
            while !fs::read_to_string(&file).unwrap().contains("the last line") {
                assert!(
                    began.elapsed() < Duration::from_secs(120),
                    "the file stalls"
                );
                std::thread::sleep(Duration::from_millis(10));
            }
        });
    }

    #[test]
    fn outputs_have_names() {
        assert_eq!(LogOutput::from_name("stdout"), LogOutput::Stdout);
        for name in ["default", "stderr", "systemd/journal"] {
            assert_eq!(LogOutput::from_name(name), LogOutput::Stderr);
        }
        assert_eq!(LogOutput::from_name("/x"), LogOutput::File("/x".into()));
    }
}
