//! `top`: shows the largest and the fastest growing prefixes of a running member, below its limit
//! and the active alarms. With `--hot` or `--conflicts`, it shows a table of `contention` instead.
//!
//! Like `du`, it lists a prefix together with the prefixes inside it. It reads the member's own
//! state, so it also works without a quorum.

mod contention;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Status;

use self::contention::{ContentionTable, explain};
use super::{CallError, ClientOptions, Link};
use crate::cli::failure::Failure;
use crate::cli::print;
use crate::cli::print::{printable_prefix, rounded_bytes};
use crate::config::parse_duration;
use crate::logging::escape_controls;
use crate::proto::client::contention::contention_client::ContentionClient;
use crate::proto::client::contention::{ConflictsRequest, HotKeysRequest};
use crate::proto::client::etcdserverpb::AlarmMember;
use crate::proto::client::space::space_client::SpaceClient;
use crate::proto::client::space::{
    CapacityRequest, CapacityResponse, ChildrenRequest, Growth, Usage, UsageRequest,
};

/// These limits bound the server's work for one refresh, even if a prefix has very many children.
const PAGE_CHILDREN: i64 = 500;
const MAX_CHILDREN: usize = 5000;
const MAX_REQUESTS: usize = 200;

/// Half of the minute for which a member remembers a size.
const MAX_UNMEASURED: Duration = Duration::from_secs(30);

const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

#[derive(Debug, Args)]
pub(in crate::cli) struct TopOptions {
    /// Only keys with this prefix
    prefix: Option<OsString>,
    /// Show the keys with the most writes, bytes and failed compares in this member's last minute
    #[arg(long, conflicts_with_all = ["conflicts", "depth", "separator", "sort"])]
    hot: bool,
    /// Show this member's last transactions whose compares failed
    #[arg(long, conflicts_with_all = ["depth", "separator", "sort"])]
    conflicts: bool,
    /// Levels to show below the prefix
    #[arg(long, default_value_t = 2)]
    depth: usize,
    /// The separator between the levels of a key
    #[arg(long, default_value = "/")]
    separator: String,
    /// The order of the lines; size and growth include the history
    #[arg(long, value_enum, default_value = "size")]
    sort: TopOrder,
    /// Maximum number of lines
    #[arg(long, default_value_t = 20)]
    limit: usize,
    /// Interval between measurements, such as 2s
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    interval: Duration,
    /// Print one table and exit; implied if the output is JSON or not a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum TopOrder {
    Size,
    Keys,
    Growth,
}

struct Table {
    /// False if the limit on children or requests was reached before all children were listed.
    is_complete: bool,
    prefixes: Vec<Line>,
    store: CapacityResponse,
}

#[derive(Serialize)]
struct Line {
    #[serde(skip)]
    name: String,
    /// The prefix, encoded in base64.
    prefix: String,
    keys: i64,
    bytes: i64,
    history_versions: i64,
    history_bytes: i64,
    bytes_per_second: Option<i64>,
}

impl TopOptions {
    /// Returns the table to print. On a terminal, keeps refreshing it until interrupted instead.
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let is_live = !self.once && !is_json && std::io::stdout().is_terminal();
        let has_begun = Cell::new(false);
        let show = |text: &str| {
            print(&format!("{CLEAR_SCREEN}{}", escape_controls(text)));
            has_begun.set(true);
        };
        let report = |error: &CallError| show(&format!("{error}\nReconnecting ...\n"));
        let work = async |link: Link| {
            if !is_live && !self.hot && !self.conflicts {
                self.table(link.clone(), is_json).await?;
                self.wait(&link).await?;
            }
            loop {
                let text = self.table(link.clone(), is_json).await?;
                if !is_live {
                    return Ok(text);
                }
                show(&text);
                self.wait(&link).await?;
            }
        };
        self.client.run_reconnecting(&has_begun, report, work)
    }

    async fn table(&self, link: Link, is_json: bool) -> Result<String, Status> {
        let (text, json) = if self.hot || self.conflicts {
            let mut client = ContentionClient::new(link);
            let table = self.fetch_contention(&mut client).await.map_err(explain)?;
            (table.text, table.json)
        } else {
            let table = self.measure(&mut SpaceClient::new(link)).await?;
            (table.text(), table.json())
        };
        Ok(if is_json { format!("{json}\n") } else { text })
    }

    /// Waits for the interval. A member forgets its sizes after a minute, so they are measured once
    /// more near the end of a long interval.
    async fn wait(&self, link: &Link) -> Result<(), Status> {
        if let Some(first) = self.interval.checked_sub(MAX_UNMEASURED) {
            tokio::time::sleep(first).await;
            self.table(link.clone(), false).await?;
        }
        tokio::time::sleep(self.interval.min(MAX_UNMEASURED)).await;
        Ok(())
    }

    async fn fetch_contention(
        &self,
        client: &mut ContentionClient<Link>,
    ) -> Result<ContentionTable, Status> {
        let (prefix, limit) = (self.prefix(), self.limit.try_into().unwrap_or(i64::MAX));
        if self.hot {
            let response = client.hot_keys(HotKeysRequest { prefix, limit }).await?;
            return Ok(ContentionTable::of_hot_keys(response.get_ref()));
        }
        let response = client.conflicts(ConflictsRequest { prefix, limit }).await?;
        Ok(ContentionTable::of_conflicts(response.get_ref()))
    }

    fn prefix(&self) -> Bytes {
        self.prefix.clone().unwrap_or_default().into_vec().into()
    }

    async fn measure(&self, client: &mut SpaceClient<Link>) -> Result<Table, Status> {
        let root = self.prefix();
        let request = UsageRequest {
            prefix: root.clone(),
            serializable: true,
        };
        let total = client.usage(request).await?.into_inner();
        let mut lines = vec![Line::new(&root, total.usage, total.growth)];
        // The pages still to request. They are ordered by how many bytes under their prefix have
        // not been listed yet, largest first.
        let mut pages = BinaryHeap::new();
        pages.extend((self.depth > 0).then(|| (lines[0].size(), root, Bytes::new(), self.depth)));
        let mut requests = 0;
        while lines.len() < MAX_CHILDREN
            && requests < MAX_REQUESTS
            && let Some((mut unlisted_bytes, prefix, start, depth)) = pages.pop()
        {
            requests += 1;
            let request = ChildrenRequest {
                prefix: prefix.clone(),
                serializable: true,
                separator: self.separator.clone().into(),
                start,
                limit: PAGE_CHILDREN,
                include_deleted: true,
            };
            let page = client.children(request).await?.into_inner();
            for child in page.children {
                let line = Line::new(&child.key, child.usage, child.growth);
                // A separator right after the prefix, such as a leading slash, is not a level.
                let depth = depth - usize::from(child.key.slice(prefix.len()..) != self.separator);
                if child.is_prefix && depth > 0 {
                    pages.push((line.size(), child.key, Bytes::new(), depth));
                }
                unlisted_bytes -= line.size();
                lines.push(line);
            }
            if !page.next.is_empty() {
                pages.push((unlisted_bytes, prefix, page.next, depth));
            }
        }
        lines[1..].sort_by_key(|line| match self.sort {
            TopOrder::Size => Reverse(line.size()),
            TopOrder::Keys => Reverse(line.keys),
            TopOrder::Growth => Reverse(line.bytes_per_second.unwrap_or(0)),
        });
        lines.truncate(self.limit);
        let store = client.capacity(CapacityRequest {}).await?.into_inner();
        Ok(Table {
            store,
            is_complete: pages.is_empty(),
            prefixes: lines,
        })
    }
}

impl Table {
    fn json(&self) -> Value {
        let store = capacity_json(&self.store);
        json!({"is_complete": self.is_complete, "prefixes": self.prefixes, "store": store})
    }

    fn text(&self) -> String {
        let row = |[keys, bytes, history, growth, name]: [String; 5]| {
            format!("{keys:>10} {bytes:>9} {history:>9} {growth:>11}  {name}\n")
        };
        let size = |bytes: i64| rounded_bytes(bytes.unsigned_abs());
        let mut text = capacity_text(&self.store);
        text += &row(["KEYS", "BYTES", "HISTORY", "GROWTH", "PREFIX"].map(String::from));
        for line in &self.prefixes {
            let growth = match line.bytes_per_second {
                None => "?".to_owned(),
                Some(0) => "0".to_owned(),
                Some(rate @ 1..) => format!("+{}/s", size(rate)),
                Some(rate) => format!("-{}/s", size(rate)),
            };
            let (bytes, history) = (size(line.bytes), size(line.history_bytes));
            let (keys, name) = (line.keys.to_string(), line.name.clone());
            text += &row([keys, bytes, history, growth, name]);
        }
        if !self.is_complete {
            text +=
                "Too many children to rank them all; give a longer prefix or a lower --depth.\n";
        }
        text
    }
}

fn capacity_json(store: &CapacityResponse) -> Value {
    let alarm =
        |it: &AlarmMember| json!({"alarm": it.alarm().as_str_name(), "member_id": it.member_id});
    json!({
        "used_bytes": store.used_bytes,
        "limit_bytes": store.limit_bytes,
        "disk_free_bytes": store.disk_free_bytes,
        "alarms": Vec::from_iter(store.alarms.iter().map(alarm)),
    })
}

fn capacity_text(store: &CapacityResponse) -> String {
    let size = |bytes: i64| rounded_bytes(bytes.unsigned_abs());
    let mut text = format!("Store: {}", size(store.used_bytes));
    text += &match store.limit_bytes {
        None => ", no limit".to_owned(),
        Some(0) => " of 0 B".to_owned(),
        Some(bytes) => {
            let percent = store.used_bytes.saturating_mul(100) / bytes;
            format!(" of {} ({percent} %)", size(bytes))
        }
    };
    if let Some(bytes) = store.disk_free_bytes {
        text += &format!("; disk: {} free", size(bytes));
    }
    for each in &store.alarms {
        let (alarm, member_id) = (each.alarm().as_str_name(), each.member_id);
        text += &format!("\nAlarm: {alarm} on member {member_id:x}");
    }
    text + "\n"
}

impl Line {
    fn new(prefix: &[u8], usage: Option<Usage>, growth: Option<Growth>) -> Line {
        let usage = usage.unwrap_or_default();
        let rate = |growth: Growth| {
            let change = growth.change?;
            ((change.bytes + change.history_bytes) * 1000).checked_div(growth.milliseconds)
        };
        Line {
            name: printable_prefix(prefix),
            prefix: BASE64_STANDARD.encode(prefix),
            keys: usage.keys,
            bytes: usage.bytes,
            history_versions: usage.history_versions,
            history_bytes: usage.history_bytes,
            bytes_per_second: growth.and_then(rate),
        }
    }

    fn size(&self) -> i64 {
        self.bytes + self.history_bytes
    }
}
