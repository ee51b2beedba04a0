//! `txn`: reads a transaction from stdin in etcdctl's syntax, sends it once, and prints the results.
//!
//! Nothing is sent unless the whole input is valid. A failed call is not repeated, because the
//! transaction may have been applied.

mod error;
mod input;
mod line;
mod words;

use std::io::{self, IsTerminal as _};

use clap::Args;

use self::input::{Transaction, TxnReader};
use self::line::RequestArguments;
use super::kv_client;
use super::output::{OutputOptions, Printout};
use crate::cli::client::ClientOptions;
use crate::cli::failure::{EXIT_INVALID_INPUT, Failure};
use crate::proto::client::etcdserverpb::TxnResponse;
use crate::proto::client::etcdserverpb::response_op::Response;

const SYNTAX: &str = r#"The input has three parts, and an empty line ends each: the compares, the requests to run if all
compares are true, and the requests to run otherwise. For example:

  mod("greeting") = "7"

  put greeting "hello, world"

  get greeting
  (an empty line)

A compare tests value, version, create, mod or lease (in hex) with =, !=, < or >.
A request is a put, get or del. Double quotes allow escapes such as \n and \xff; single quotes do not.
The exit code is 0 after both SUCCESS and FAILURE. After a timeout, the outcome is unknown."#;

#[derive(Debug, Args)]
#[command(after_help = SYNTAX)]
pub(in crate::cli) struct TxnOptions {
    /// Prompt for each of the three parts
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    output: OutputOptions,
    #[command(flatten)]
    client: ClientOptions,
}

impl TxnOptions {
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let stdin = io::stdin();
        if stdin.is_terminal() && !self.interactive {
            eprintln!("Reading a transaction from the terminal. `stele txn -i` shows prompts.");
        }
        let reader = TxnReader::new(stdin.lock(), stdin.is_terminal(), self.interactive);
        let transaction = reader.read().map_err(|error| {
            Failure::new(EXIT_INVALID_INPUT, format!("{error}\nNothing was sent."))
        })?;
        warn_of_likely_mistakes(&transaction);

        let request = transaction.request();
        let send = async |link| Ok(kv_client(link).txn(request).await?);
        let response = self.client.call(send)?.into_inner();

        let mut output = self.output.begin();
        if is_json {
            output.json(&response);
        } else {
            print_results(&mut output, &transaction, &response);
        }
        output.finish()
    }
}

fn warn_of_likely_mistakes(transaction: &Transaction) {
    if transaction.compares.is_empty() && !transaction.failure.is_empty() {
        eprintln!("Warning: without compares, the requests after the second empty line never run.");
    }
    for line in transaction.success.iter().chain(&transaction.failure) {
        if let RequestArguments::Del(delete) = &line.arguments {
            delete.warn_of_range();
        }
    }
}

fn print_results(output: &mut Printout, transaction: &Transaction, response: &TxnResponse) {
    let branch = if response.succeeded {
        output.line("SUCCESS");
        &transaction.success
    } else {
        output.line("FAILURE");
        &transaction.failure
    };
    for (line, result) in branch.iter().zip(&response.responses) {
        output.line("");
        match (&line.arguments, &result.response) {
            (RequestArguments::Get(get), Some(Response::ResponseRange(range))) => {
                get.print(output, range);
            }
            (RequestArguments::Put(_), Some(Response::ResponsePut(put))) => {
                output.line("OK");
                output.pairs(&put.prev_kv);
            }
            (RequestArguments::Del(_), Some(Response::ResponseDeleteRange(deletion))) => {
                output.line(deletion.deleted.to_string());
                output.pairs(&deletion.prev_kvs);
            }
            _ => output.line("(the server's response does not fit the request)"),
        }
    }
}
