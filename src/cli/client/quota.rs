//! `quota`: sets, lists and removes the quotas and write rates of prefixes on a running cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::{ArgGroup, Subcommand, ValueEnum};
use serde_json::json;
use tonic::Code;

use super::{CallError, ClientOptions, Link};
use crate::cli::failure::Failure;
use crate::cli::print::{printable_prefix, rounded_bytes};
use crate::config::parse_size;
use crate::proto::client::space::space_client::SpaceClient;
use crate::proto::client::space::{
    Quota, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest, QuotaStatus, UsageRequest,
    WriteRate, WriteRateListRequest, WriteRateRemoveRequest, WriteRateSetRequest,
};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum QuotaTool {
    /// Creates or replaces the quota of a prefix
    ///
    /// --bytes and --keys replace both limits on the size, and keep the write rate. --write-rate
    /// replaces the write rate, and keeps the limits on the size.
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
        /// Limit for the bytes written per second through each member, such as 5MB
        #[arg(long, group = "limit", value_parser = parse_rate)]
        write_rate: Option<i64>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Lists the quotas and how much of each is used
    List(ClientOptions),
    /// Removes the quota of a prefix, including its write rate
    Remove {
        /// The prefix that was given to `quota set`
        prefix: OsString,
        /// Remove only this part, and keep the other
        #[arg(long)]
        only: Option<QuotaPart>,
        #[command(flatten)]
        client: ClientOptions,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum QuotaPart {
    /// The limits of --bytes and --keys
    Size,
    /// The limit of --write-rate
    WriteRate,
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
                write_rate,
                client,
            } => client.run(async |link| {
                set(link, prefix.into_vec().into(), bytes, keys, write_rate).await?;
                Ok(ok.to_owned())
            }),
            QuotaTool::List(client) => {
                client.run(async |link| Ok(quota_table(&list(link).await?, is_json)))
            }
            QuotaTool::Remove {
                prefix,
                only,
                client,
            } => client.run(async |link| {
                remove(link, prefix.into_vec().into(), only).await?;
                Ok(ok.to_owned())
            }),
        }
    }
}

async fn set(
    link: Link,
    prefix: Bytes,
    bytes: Option<i64>,
    keys: Option<i64>,
    write_rate: Option<i64>,
) -> Result<(), CallError> {
    let mut space = SpaceClient::new(link);
    if let Some(bytes_per_second) = write_rate {
        let rate = Some(WriteRate {
            prefix: prefix.clone(),
            bytes_per_second,
        });
        space.write_rate_set(WriteRateSetRequest { rate }).await?;
    }
    if bytes.or(keys).is_some() {
        let quota = Some(Quota {
            prefix,
            max_keys: keys.unwrap_or(0),
            max_bytes: bytes.unwrap_or(0),
        });
        let outcome = space.quota_set(QuotaSetRequest { quota }).await;
        outcome.map_err(|status| match write_rate {
            Some(_) => CallError::from(status).context("only the write rate was set"),
            None => status.into(),
        })?;
    }
    Ok(())
}

async fn remove(link: Link, prefix: Bytes, only: Option<QuotaPart>) -> Result<(), CallError> {
    let mut space = SpaceClient::new(link);
    let mut had_rate = false;
    if only != Some(QuotaPart::Size) {
        let prefix = prefix.clone();
        let request = WriteRateRemoveRequest { prefix };
        match space.write_rate_remove(request).await {
            Ok(_) => had_rate = true,
            Err(status) if only.is_none() && status.code() == Code::NotFound => {}
            Err(status) => return Err(status.into()),
        }
    }
    if only == Some(QuotaPart::WriteRate) {
        return Ok(());
    }
    match space.quota_remove(QuotaRemoveRequest { prefix }).await {
        Ok(_) => Ok(()),
        Err(status) if had_rate && status.code() == Code::NotFound => Ok(()),
        Err(status) if had_rate => {
            Err(CallError::from(status).context("only the write rate was removed"))
        }
        Err(status) => Err(status.into()),
    }
}

async fn list(link: Link) -> Result<QuotaRows, CallError> {
    let mut space = SpaceClient::new(link);
    let listed = space.quota_list(QuotaListRequest::default()).await?;
    let mut rows = QuotaRows::new();
    for QuotaStatus { quota, keys, bytes } in listed.into_inner().quotas {
        let quota = quota.unwrap_or_default();
        let row = rows.entry(quota.prefix).or_default();
        (row.keys, row.max_keys) = (keys, quota.max_keys);
        (row.bytes, row.max_bytes) = (bytes, quota.max_bytes);
    }
    let listed = space
        .write_rate_list(WriteRateListRequest::default())
        .await?;
    for rate in listed.into_inner().rates {
        let is_measured = rows.contains_key(&rate.prefix);
        let row = rows.entry(rate.prefix.clone()).or_default();
        row.write_bytes_per_second = rate.bytes_per_second;
        if !is_measured {
            let request = UsageRequest {
                prefix: rate.prefix,
                serializable: true,
            };
            let usage = space.usage(request).await?.into_inner().usage;
            let usage = usage.unwrap_or_default();
            (row.keys, row.bytes) = (usage.keys, usage.bytes);
        }
    }
    Ok(rows)
}

/// The prefixes that have a quota or a write rate.
pub(in crate::cli) type QuotaRows = BTreeMap<Bytes, QuotaRow>;

/// The size and the limits of a prefix. A limit of 0 is not set.
#[derive(Default)]
pub(in crate::cli) struct QuotaRow {
    pub(in crate::cli) keys: i64,
    pub(in crate::cli) max_keys: i64,
    pub(in crate::cli) bytes: i64,
    pub(in crate::cli) max_bytes: i64,
    pub(in crate::cli) write_bytes_per_second: i64,
}

/// Formats the quotas as JSON, or as a table with one line per prefix. The write rates appear only
/// if there are any, because scripts may read the columns by position.
pub(in crate::cli) fn quota_table(rows: &QuotaRows, is_json: bool) -> String {
    if is_json {
        return rows.iter().map(json_line).collect();
    }
    let has_rates = rows.values().any(|row| row.write_bytes_per_second != 0);
    let line = |[keys, max_keys, bytes, max_bytes, rate, prefix]: [String; 6]| {
        let rate = match has_rates {
            true => format!(" {rate:>11}"),
            false => String::new(),
        };
        format!("{keys:>10} {max_keys:>10} {bytes:>10} {max_bytes:>10}{rate}  {prefix}\n")
    };
    let size = |bytes: i64| rounded_bytes(bytes.unsigned_abs());
    let limit = |max, text| if max == 0 { "-".to_owned() } else { text };
    let header = [
        "KEYS",
        "MAX KEYS",
        "BYTES",
        "MAX BYTES",
        "WRITE RATE",
        "PREFIX",
    ];
    let mut table = line(header.map(String::from));
    for (prefix, row) in rows {
        let rate = row.write_bytes_per_second;
        table += &line([
            row.keys.to_string(),
            limit(row.max_keys, row.max_keys.to_string()),
            size(row.bytes),
            limit(row.max_bytes, size(row.max_bytes)),
            limit(rate, size(rate) + "/s"),
            printable_prefix(prefix),
        ]);
    }
    table
}

fn json_line((prefix, row): (&Bytes, &QuotaRow)) -> String {
    let mut object = json!({
        "prefix": BASE64_STANDARD.encode(prefix),
        "keys": row.keys,
        "max_keys": row.max_keys,
        "bytes": row.bytes,
        "max_bytes": row.max_bytes,
    });
    if row.write_bytes_per_second != 0 {
        object["write_bytes_per_second"] = row.write_bytes_per_second.into();
    }
    format!("{object}\n")
}

fn parse_bytes(text: &str) -> Result<i64, &'static str> {
    match parse_size(text) {
        Ok(bytes @ 1..) => Ok(bytes),
        _ => Err("expected a positive size, such as 4096, 500MB or 2GiB"),
    }
}

/// Also accepts `5MB/s`, as `quota list` prints it.
fn parse_rate(text: &str) -> Result<i64, &'static str> {
    parse_bytes(text.strip_suffix("/s").unwrap_or(text)).map_err(|_| {
        "expected a positive number of bytes per second below 8EiB, such as 500kB or 5MB; to lift \
         the limit, run `stele quota remove PREFIX --only write-rate`"
    })
}
