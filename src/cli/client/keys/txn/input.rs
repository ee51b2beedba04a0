//! Divides a transaction's input into compares, success requests and failure requests.
//!
//! As in etcdctl, an empty line ends each part, so input that was cut short is never sent. A file or
//! a pipe is read to its end, so that a surplus empty line cannot drop requests unnoticed. On a
//! terminal, the third empty line sends the transaction, and Ctrl-D cancels it.

use std::io::BufRead;

use super::error::{TxnInputError, TxnLineError};
use super::line::{RequestLine, parse_compare, parse_request};
use crate::cli::write_stdout;
use crate::proto::client::etcdserverpb::{Compare, RequestOp, TxnRequest};

/// Linux silently cuts a longer line on a terminal to this length.
const MAX_TERMINAL_LINE_BYTES: usize = 4096;

pub(super) struct Transaction {
    pub(super) compares: Vec<Compare>,
    pub(super) success: Vec<RequestLine>,
    pub(super) failure: Vec<RequestLine>,
}

impl Transaction {
    pub(super) fn request(&self) -> TxnRequest {
        let operation = |line: &RequestLine| RequestOp {
            request: Some(line.request.clone()),
        };
        TxnRequest {
            compare: self.compares.clone(),
            success: self.success.iter().map(operation).collect(),
            failure: self.failure.iter().map(operation).collect(),
        }
    }
}

pub(super) struct TxnReader<R> {
    input: R,
    is_terminal: bool,
    shows_prompts: bool,
    lines_read: usize,
}

impl<R: BufRead> TxnReader<R> {
    pub(super) fn new(input: R, is_terminal: bool, shows_prompts: bool) -> TxnReader<R> {
        TxnReader {
            input,
            is_terminal,
            shows_prompts,
            lines_read: 0,
        }
    }

    pub(super) fn read(mut self) -> Result<Transaction, TxnInputError> {
        let compares = self.part("compares:\n", parse_compare)?;
        let success = self.part("success requests (get, put, del):\n", parse_request)?;
        let failure = self.part("failure requests (get, put, del):\n", parse_request)?;
        while !self.is_terminal
            && let Some(line) = self.next_line()?
        {
            if !line.is_empty() {
                return Err(self.locate(TxnLineError::AfterEnd));
            }
        }
        Ok(Transaction {
            compares,
            success,
            failure,
        })
    }

    fn part<T>(
        &mut self,
        prompt: &str,
        parse: fn(&str) -> Result<T, TxnLineError>,
    ) -> Result<Vec<T>, TxnInputError> {
        if self.shows_prompts {
            write_stdout(prompt.as_bytes())?;
        }
        let mut items = Vec::new();
        while let Some(line) = self.next_line()? {
            if line.is_empty() {
                return Ok(items);
            }
            let item = parse(&line).map_err(|error| self.locate(error))?;
            items.push(item);
        }
        match self.lines_read {
            0 => Err(TxnInputError::Empty),
            _ => Err(TxnInputError::Incomplete),
        }
    }

    /// Returns the next line without the white space around it.
    fn next_line(&mut self) -> Result<Option<String>, TxnInputError> {
        let mut bytes = Vec::new();
        self.input.read_until(b'\n', &mut bytes)?;
        let is_at_end = !bytes.ends_with(b"\n");
        if is_at_end && self.is_terminal {
            return Err(TxnInputError::Canceled);
        }
        if is_at_end && bytes.trim_ascii().is_empty() {
            return Ok(None);
        }
        self.lines_read += 1;
        if self.is_terminal && bytes.len() >= MAX_TERMINAL_LINE_BYTES {
            return Err(self.locate(TxnLineError::TooLong));
        }
        let line = String::from_utf8(bytes).map_err(|_| self.locate(TxnLineError::Encoding))?;
        let line = line.trim_end();
        if line.contains('\r') {
            return Err(self.locate(TxnLineError::CarriageReturn));
        }
        Ok(Some(line.trim_start().to_owned()))
    }

    fn locate(&self, error: TxnLineError) -> TxnInputError {
        TxnInputError::Line {
            number: self.lines_read,
            error,
        }
    }
}
