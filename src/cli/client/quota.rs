//! `quota`: sets, lists and removes prefix quotas on a running cluster.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytesize::ByteSize;
use clap::{ArgGroup, Subcommand};
use serde_json::json;

use super::ClientOptions;
use crate::cli::failure::Failure;
use crate::cli::print::{printable_prefix, rounded_bytes};
use crate::proto::client::space::space_client::SpaceClient;
use crate::proto::client::space::{
    Quota, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest, QuotaStatus,
};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum QuotaTool {
    /// Creates or replaces the quota of a prefix
    #[command(group(ArgGroup::new("limit").required(true).multiple(true)))]
    Set {
        /// Prefix of the keys; '' for all
        prefix: OsString,
        /// Limit for the size of keys and values, such as 500MB or 2GiB
        #[arg(long, group = "limit", value_parser = parse_bytes)]
        bytes: Option<i64>,
        /// Limit for the number of keys
        #[arg(long, group = "limit", value_parser = clap::value_parser!(i64).range(1..))]
        keys: Option<i64>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Lists the quotas and how much of each is used
    List(ClientOptions),
    /// Removes the quota of a prefix
    Remove {
        /// The prefix that was given to `quota set`
        prefix: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
}

impl QuotaTool {
    /// Runs the subcommand and returns the text to print.
    pub(in crate::cli) fn run(self, is_json: bool) -> Result<String, Failure> {
        let ok = if is_json { "{}\n" } else { "OK\n" };
        match self {
            QuotaTool::Set {
                prefix,
                bytes,
                keys,
                client,
            } => client.run(async |link| {
                let quota = Some(Quota {
                    prefix: prefix.into_vec().into(),
                    max_keys: keys.unwrap_or(0),
                    max_bytes: bytes.unwrap_or(0),
                });
                let request = QuotaSetRequest { quota };
                SpaceClient::new(link).quota_set(request).await?;
                Ok(ok.to_owned())
            }),
            QuotaTool::List(client) => client.run(async |link| {
                let request = QuotaListRequest::default();
                let response = SpaceClient::new(link).quota_list(request).await?;
                let quotas = response.into_inner().quotas;
                Ok(quota_table(quotas, is_json))
            }),
            QuotaTool::Remove { prefix, client } => client.run(async |link| {
                let prefix = prefix.into_vec().into();
                let request = QuotaRemoveRequest { prefix };
                SpaceClient::new(link).quota_remove(request).await?;
                Ok(ok.to_owned())
            }),
        }
    }
}

/// Formats the quotas as JSON, or as a table with one line per quota.
pub(in crate::cli) fn quota_table(quotas: Vec<QuotaStatus>, is_json: bool) -> String {
    let line = |[keys, max_keys, bytes, max_bytes, prefix]: [String; 5]| {
        format!("{keys:>10} {max_keys:>10} {bytes:>10} {max_bytes:>10}  {prefix}\n")
    };
    let row = |QuotaStatus { quota, keys, bytes }| {
        let Quota {
            prefix,
            max_keys,
            max_bytes,
        } = quota.unwrap_or_default();
        if is_json {
            let object = json!({
                "prefix": BASE64_STANDARD.encode(prefix),
                "keys": keys,
                "max_keys": max_keys,
                "bytes": bytes,
                "max_bytes": max_bytes,
            });
            return format!("{object}\n");
        }
        let limit = |max, text| if max == 0 { "-".to_owned() } else { text };
        line([
            keys.to_string(),
            limit(max_keys, max_keys.to_string()),
            rounded_bytes(bytes.unsigned_abs()),
            limit(max_bytes, rounded_bytes(max_bytes.unsigned_abs())),
            printable_prefix(&prefix),
        ])
    };
    let header = ["KEYS", "MAX KEYS", "BYTES", "MAX BYTES", "PREFIX"].map(String::from);
    let header = (!is_json).then(|| line(header));
    header
        .into_iter()
        .chain(quotas.into_iter().map(row))
        .collect()
}

fn parse_bytes(text: &str) -> Result<i64, &'static str> {
    match text.parse().map(|ByteSize(bytes)| i64::try_from(bytes)) {
        Ok(Ok(bytes @ 1..)) => Ok(bytes),
        _ => Err("expected a positive size, such as 4096, 500MB or 2GiB"),
    }
}
