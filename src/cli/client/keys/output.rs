//! Prints keys and values as etcdctl does, each on its own line.
//!
//! Unlike etcdctl, it escapes a key that is not plain text. A value is escaped only on a terminal,
//! so that a pipe gets its exact bytes.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::slice;

use clap::Args;
use prost::Name;

use crate::cli::client::go_json::append_go_json;
use crate::cli::failure::Failure;
use crate::cli::print::{printable, printable_value};
use crate::cli::write_stdout;
use crate::proto::client::etcdserverpb::WatchResponse;
use crate::proto::client::mvccpb::KeyValue;

#[derive(Debug, Args)]
pub(super) struct OutputOptions {
    /// Print each byte of keys and values as \xNN
    #[arg(long, env = "ETCDCTL_HEX")]
    hex: bool,
}

impl OutputOptions {
    pub(super) fn begin(&self) -> Printout {
        Printout {
            bytes: Vec::new(),
            is_hex: self.hex,
            is_terminal: io::stdout().is_terminal(),
        }
    }
}

/// Collects the output for one response.
pub(super) struct Printout {
    bytes: Vec<u8>,
    is_hex: bool,
    is_terminal: bool,
}

impl Printout {
    pub(super) fn line(&mut self, text: impl AsRef<[u8]>) {
        self.bytes.extend(text.as_ref());
        self.bytes.push(b'\n');
    }

    pub(super) fn json(&mut self, response: &impl Name) {
        append_go_json(slice::from_ref(response), &mut self.bytes);
        self.bytes.push(b'\n');
    }

    /// etcdctl prints its client's own type for these responses, and not the message.
    pub(super) fn watch_json(&mut self, response: &WatchResponse) {
        self.bytes.extend(br#"{"Header":"#);
        append_go_json(&[response.header.unwrap_or_default()], &mut self.bytes);
        self.bytes.extend(br#","Events":"#);
        if response.events.is_empty() {
            self.bytes.extend(b"null");
        } else {
            self.bytes.push(b'[');
            append_go_json(&response.events, &mut self.bytes);
            self.bytes.push(b']');
        }

        // etcd's client leaves out the reason of a cancellation.
        self.line(format!(
            r#","CompactRevision":{},"Canceled":{},"Created":false,"CancelReason":""}}"#,
            response.compact_revision, response.canceled
        ));
    }

    pub(super) fn pairs<'a>(&mut self, pairs: impl IntoIterator<Item = &'a KeyValue>) {
        for pair in pairs {
            match self.is_hex {
                true => self.line(hex(&pair.key)),
                false => self.line(printable(&pair.key)),
            }
            self.value(&pair.value);
        }
    }

    pub(super) fn value(&mut self, value: &[u8]) {
        match (self.is_hex, self.is_terminal) {
            (true, _) => self.line(hex(value)),
            (_, true) => self.line(printable_value(value)),
            _ => self.line(value),
        }
    }

    /// Prints a line of `-w fields`.
    pub(super) fn field(&mut self, name: &str, value: impl Display) {
        self.line(format!("\"{name}\" : {value}"));
    }

    /// Returns false if the reader has closed the pipe, as `head` does.
    pub(super) fn print(self) -> Result<bool, Failure> {
        Ok(write_stdout(&self.bytes)?)
    }

    /// Prints a command's whole output, and returns no further text.
    pub(super) fn finish(self) -> Result<String, Failure> {
        self.print().map(|_| String::new())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}
