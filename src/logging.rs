//! Writes the log in etcd's format, so that tools for etcd's logs can read it. Each line is a JSON
//! object that begins with `level`, `ts`, `caller` and `msg`. With `--log-format=console`, these
//! fields are separated by tabs. On a terminal, errors are plain text.
//!
//! All code logs through `tracing`. This file filters and formats the events and chooses their
//! outputs. [`outbox`] writes the lines without letting a stalled reader block the server.
//! [`rotation`] rotates log files. [`audit`] is a separate log of client calls.

mod audit;
mod outbox;
mod rotation;

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _, Write};
use std::path::PathBuf;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use thiserror::Error;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

pub use audit::{AuditClass, AuditLog, AuditSettings};
use outbox::Outbox;
use rotation::RotatingFile;
pub use rotation::Rotation;

/// The `tracing` target for errors that end the process. They get the level `fatal`, as in etcd.
pub const FATAL: &str = "stele::fatal";

/// What to log, how and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub level: Level,
    pub format: Format,
    pub outputs: Vec<Output>,
    /// Applies to the single file in `outputs`.
    pub rotation: Option<Rotation>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            level: Level::Info,
            format: Format::Json,
            outputs: vec![Output::Stderr],
            rotation: None,
        }
    }
}

/// The lowest level that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Console,
}

/// Where lines go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Stdout,
    Stderr,
    /// Opened for appending, and created if missing.
    File(PathBuf),
}

impl Output {
    /// Parses an entry of `--log-outputs`. `systemd/journal` maps to stderr, because the journal
    /// captures a service's stderr.
    pub fn from_name(name: &str) -> Output {
        match name {
            "stdout" => Output::Stdout,
            "default" | "stderr" | "systemd/journal" => Output::Stderr,
            name => {
                let url = name.strip_prefix("file://");
                let path = url.map(|rest| rest.strip_prefix("localhost").unwrap_or(rest));
                let path = path.filter(|path| path.starts_with('/'));
                Output::File(path.unwrap_or(name).into())
            }
        }
    }
}

#[derive(Debug, Error)]
pub enum OpenLogError {
    #[error("cannot open log file {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot start the thread that writes the log: {0}")]
    Thread(io::Error),
}

/// Installs the global logger and a hook that logs panics. Only the first call takes effect,
/// because tests start several servers in one process.
pub fn init(settings: &Settings) -> Result<(), OpenLogError> {
    let sinks = open(&settings.outputs, settings.rotation.as_ref())?;
    let lines = Lines::new(settings.format, sinks).map_err(OpenLogError::Thread)?;
    let is_first = tracing_subscriber::registry()
        .with(targets(settings.level))
        .with(lines)
        .try_init()
        .is_ok();
    if is_first {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            tracing::error!(panic = %panic, "a thread panicked");
            default_hook(panic);
        }));
    }
    Ok(())
}

/// Logs stele's events from `level` up. Libraries log only warnings and errors, because their debug
/// output would bury ours.
fn targets(level: Level) -> Targets {
    let (ours, theirs) = match level {
        Level::Debug => (LevelFilter::DEBUG, LevelFilter::WARN),
        Level::Info => (LevelFilter::INFO, LevelFilter::WARN),
        Level::Warn => (LevelFilter::WARN, LevelFilter::WARN),
        Level::Error => (LevelFilter::ERROR, LevelFilter::ERROR),
    };
    Targets::new()
        .with_default(theirs)
        .with_target("stele", ours)
}

fn open(outputs: &[Output], rotation: Option<&Rotation>) -> Result<Vec<Sink>, OpenLogError> {
    let sink = |output: &Output| match output {
        Output::Stdout => Ok(Sink::Stdout),
        Output::Stderr => Ok(Sink::Stderr),
        Output::File(path) => {
            let sink = match rotation {
                Some(rotation) => {
                    // etcd creates the directory only for a rotated log.
                    path.parent()
                        .map_or(Ok(()), std::fs::create_dir_all)
                        .and_then(|()| RotatingFile::open(path, rotation.clone()))
                        .map(|file| Sink::Rotating(Mutex::new(file)))
                }
                None => {
                    let file = OpenOptions::new().create(true).append(true).open(path);
                    file.map(|file| Sink::File(Mutex::new(file)))
                }
            };
            sink.map_err(|source| OpenLogError::File {
                path: path.clone(),
                source,
            })
        }
    };
    outputs.iter().map(sink).collect()
}

/// Limit on queued lines: about a megabyte, or a few seconds of heavy logging.
const MAX_LINES: usize = 4096;

enum Sink {
    Stdout,
    Stderr,
    File(Mutex<File>),
    Rotating(Mutex<RotatingFile>),
}

impl Sink {
    /// Ignores write errors, because there is nowhere left to report them.
    fn write(&self, line: &[u8]) {
        let _ = match self {
            Sink::Stdout => io::stdout().lock().write_all(line),
            Sink::Stderr => io::stderr().lock().write_all(line),
            Sink::File(file) => file.lock().write_all(line),
            Sink::Rotating(file) => file.lock().write_all(line),
        };
    }
}

/// Formats each event as a line and sends it to all sinks. Ignores spans.
struct Lines {
    format: Format,
    /// The only sink is a terminal: errors are plain text.
    is_terminal: bool,
    outbox: Outbox,
}

impl Lines {
    fn new(format: Format, sinks: Vec<Sink>) -> io::Result<Lines> {
        let is_terminal = match sinks.as_slice() {
            [Sink::Stdout] => io::stdout().is_terminal(),
            [Sink::Stderr] => io::stderr().is_terminal(),
            _ => false,
        };
        let outbox = Outbox::start(MAX_LINES, move |line| {
            for sink in &sinks {
                sink.write(line.as_bytes());
            }
        })?;
        Ok(Lines {
            format,
            is_terminal,
            outbox,
        })
    }

    /// Logs how many lines were dropped, if any.
    fn tell_lost(&self) {
        let lost = self.outbox.take_lost();
        if lost == 0 {
            return;
        }
        let (time, caller) = (timestamp(), "logging/outbox.rs");
        let message = "log lines were lost: they were not read";
        self.outbox.send(match self.format {
            Format::Json => format!(
                "{{\"level\":\"warn\",\"ts\":\"{time}\",\"caller\":\"{caller}\",\"msg\":\"{message}\",\"lines\":{lost}}}\n"
            ),
            Format::Console => {
                format!("{time}\twarn\t{caller}\t{message}\t{{\"lines\":{lost}}}\n")
            }
        });
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let is_error = *event.metadata().level() == tracing::Level::ERROR;
        let mut line = match self.format {
            _ if is_error && self.is_terminal => plain_line(event),
            Format::Json => json_line(event),
            Format::Console => console_line(event),
        };
        line.push('\n');
        self.tell_lost();
        self.outbox.send(line);
    }
}

/// Formats `level`, `ts`, `caller` and `msg`, followed by the event's fields in their given order.
fn json_line(event: &Event<'_>) -> String {
    let fields = Fields::of(event);
    let mut line = format!(
        r#"{{"level":"{}","ts":"{}","caller":{},"msg":{}"#,
        level_name(event),
        timestamp(),
        Value::from(caller(event)),
        Value::from(fields.message),
    );
    for (name, value) in fields.others {
        line += &format!(",{}:{value}", Value::from(name));
    }
    line.push('}');
    line
}

/// Formats time, level, caller and message, separated by tabs, then the fields as a JSON object.
fn console_line(event: &Event<'_>) -> String {
    let fields = Fields::of(event);
    let level = level_name(event);
    let mut line = format!(
        "{}\t{level}\t{}\t{}",
        timestamp(),
        caller(event),
        fields.message
    );
    if !fields.others.is_empty() {
        let others: Map<String, Value> = fields
            .others
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        line += &format!("\t{}", Value::Object(others));
    }
    line
}

/// The message, then each field on a line of its own.
fn plain_line(event: &Event<'_>) -> String {
    let fields = Fields::of(event);
    let mut line = format!("stele: {}", fields.message);
    for (name, value) in fields.others {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        line += &format!("\n  {name}: {}", text.replace('\n', "\n  "));
    }
    // Text from a client must not control the terminal.
    line.replace(|c: char| c.is_control() && c != '\n', " ")
}

fn level_name(event: &Event<'_>) -> &'static str {
    match *event.metadata().level() {
        tracing::Level::ERROR if event.metadata().target() == FATAL => "fatal",
        tracing::Level::ERROR => "error",
        tracing::Level::WARN => "warn",
        tracing::Level::INFO => "info",
        _ => "debug",
    }
}

/// UTC, to the microsecond: `2026-07-29T10:00:00.123456Z`.
pub fn timestamp() -> String {
    let mut text = String::with_capacity(27);
    // Writing to a String cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut text));
    text
}

/// The event's `file:line`, relative to `src/`.
fn caller(event: &Event<'_>) -> String {
    let metadata = event.metadata();
    match (metadata.file(), metadata.line()) {
        (Some(file), Some(line)) => {
            let file = file.rsplit_once("src/").map_or(file, |(_, file)| file);
            format!("{file}:{line}")
        }
        _ => metadata.target().to_owned(),
    }
}

/// The fields of an event as JSON values.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(&'static str, Value)>,
}

impl Fields {
    fn of(event: &Event<'_>) -> Fields {
        let mut fields = Fields::default();
        event.record(&mut fields);
        fields
    }

    fn add(&mut self, field: &Field, value: Value) {
        // Skip the metadata that the `log` bridge adds.
        if field.name().starts_with("log.") {
            return;
        }
        self.others.push((field.name(), value));
    }

    fn add_text(&mut self, field: &Field, text: String) {
        if field.name() == "message" {
            self.message = text;
        } else {
            self.add(field, Value::from(text));
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_text(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field, value.to_owned());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `log` and returns its output in `format`.
    fn line(format: Format, log: impl FnOnce()) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let sinks = open(&[Output::File(path.clone())], None).unwrap();
        let subscriber = tracing_subscriber::registry()
            .with(targets(Level::Info))
            .with(Lines::new(format, sinks).unwrap());
        tracing::subscriber::with_default(subscriber, log);
        std::fs::read_to_string(path).unwrap()
    }

    fn is_timestamp(text: &str) -> bool {
        let shape = "0000-00-00T00:00:00.000000Z";
        text.len() == shape.len()
            && text.bytes().zip(shape.bytes()).all(|(byte, shape)| {
                if shape == b'0' {
                    byte.is_ascii_digit()
                } else {
                    byte == shape
                }
            })
    }

    #[test]
    fn json_lines_have_the_shape_of_etcd() {
        let line = line(Format::Json, || {
            tracing::warn!(
                member_id = "8e9e",
                took_ms = 5_u64,
                ok = true,
                "slow \"apply\""
            );
        });
        let rest = line.strip_prefix(r#"{"level":"warn","ts":""#).unwrap();
        let (timestamp, rest) = rest.split_once(r#"","caller":"logging.rs:"#).unwrap();
        assert!(is_timestamp(timestamp), "{timestamp}");
        let (_, rest) = rest.split_once(r#"","msg":"#).unwrap();
        let expected = r#""slow \"apply\"","member_id":"8e9e","took_ms":5,"ok":true}"#;
        assert_eq!(rest, format!("{expected}\n"));
    }

    #[test]
    fn console_lines_are_separated_by_tabs() {
        let line = line(Format::Console, || {
            tracing::info!(revision = 7, "compacted");
        });
        let cells: Vec<&str> = line.trim_end().split('\t').collect();
        assert!(is_timestamp(cells[0]), "{line}");
        assert_eq!(cells[1], "info");
        assert!(cells[2].starts_with("logging.rs:"), "{line}");
        assert_eq!(cells[3..], ["compacted", r#"{"revision":7}"#]);
    }

    #[test]
    fn what_ends_the_process_is_fatal() {
        let line = line(Format::Json, || {
            tracing::error!(target: FATAL, "cannot start");
        });
        assert!(line.starts_with(r#"{"level":"fatal","ts":""#), "{line}");
    }

    #[test]
    fn lower_levels_and_chatty_libraries_are_left_out() {
        assert_eq!(line(Format::Json, || tracing::debug!("detail")), "");
        assert_eq!(
            line(Format::Json, || tracing::info!(target: "h2", "frame")),
            ""
        );
    }

    #[test]
    fn outputs_have_names() {
        assert_eq!(Output::from_name("stdout"), Output::Stdout);
        for name in ["default", "stderr", "systemd/journal"] {
            assert_eq!(Output::from_name(name), Output::Stderr);
        }
        assert_eq!(
            Output::from_name("/var/log/x"),
            Output::File("/var/log/x".into())
        );
    }
}
