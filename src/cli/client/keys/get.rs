//! `get`: reads a key or a range.

use clap::{Args, ValueEnum};

use super::output::{OutputOptions, Printout};
use super::{RangeOptions, kv_client};
use crate::cli::client::ClientOptions;
use crate::cli::failure::Failure;
use crate::cli::print::{Form, printable};
use crate::proto::client::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::client::etcdserverpb::{RangeRequest, RangeResponse};

#[derive(Debug, Args)]
pub(in crate::cli) struct GetOptions {
    #[command(flatten)]
    get: GetArguments,
    #[command(flatten)]
    output: OutputOptions,
    #[command(flatten)]
    client: ClientOptions,
}

/// The arguments that `get` also has in a transaction.
#[derive(Debug, Args)]
pub(super) struct GetArguments {
    #[command(flatten)]
    range: RangeOptions,
    /// Read at this revision; 0: the current one
    #[arg(long, alias = "revision", default_value_t = 0)]
    rev: i64,
    /// Maximum number of keys; 0: no limit
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// Leave out the values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long)]
    count_only: bool,
    /// Print only the values
    #[arg(long)]
    print_value_only: bool,
    /// What to sort by
    #[arg(long, ignore_case = true, default_value = "key")]
    sort_by: SortBy,
    /// The order of the keys
    #[arg(long, ignore_case = true)]
    order: Option<Direction>,
    /// l: linearizable; s: serializable, which needs no quorum but may be stale
    #[arg(long, default_value = "l", value_parser = ["l", "s"])]
    consistency: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SortBy {
    Key,
    Create,
    Modify,
    Value,
    Version,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Direction {
    Ascend,
    Descend,
}

impl GetOptions {
    pub(in crate::cli) fn run(&self, form: Form) -> Result<String, Failure> {
        let request = self.get.request()?;
        let range = async |link| Ok(kv_client(link).range(request).await?);
        let response = self.client.call(range)?.into_inner();
        let mut output = self.output.begin();
        if form == Form::Json {
            output.json(&response);
        } else if form == Form::Fields {
            print_fields(&mut output, &response);
        } else {
            self.get.print(&mut output, &response);
        }
        output.finish()
    }
}

impl GetArguments {
    pub(super) fn print(&self, output: &mut Printout, response: &RangeResponse) {
        if self.count_only {
            output.line(response.count.to_string());
        } else if self.print_value_only {
            response.kvs.iter().for_each(|kv| output.value(&kv.value));
        } else {
            output.pairs(&response.kvs);
        }
    }

    pub(super) fn request(&self) -> Result<RangeRequest, Failure> {
        let (key, range_end) = self.range.bounds()?;
        let sort_target = match self.sort_by {
            SortBy::Key => SortTarget::Key,
            SortBy::Create => SortTarget::Create,
            SortBy::Modify => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
            SortBy::Version => SortTarget::Version,
        };
        let sort_order = match self.order {
            None => SortOrder::None,
            Some(Direction::Ascend) => SortOrder::Ascend,
            Some(Direction::Descend) => SortOrder::Descend,
        };
        Ok(RangeRequest {
            key,
            range_end,
            revision: self.rev,
            limit: self.limit,
            keys_only: self.keys_only,
            count_only: self.count_only,
            serializable: self.consistency == "s",
            sort_target: sort_target.into(),
            sort_order: sort_order.into(),
            ..RangeRequest::default()
        })
    }
}

fn print_fields(output: &mut Printout, response: &RangeResponse) {
    let header = response.header.unwrap_or_default();
    output.field("ClusterID", header.cluster_id);
    output.field("MemberID", header.member_id);
    output.field("Revision", header.revision);
    output.field("RaftTerm", header.raft_term);
    for kv in &response.kvs {
        output.field("Key", quoted(&kv.key));
        output.field("CreateRevision", kv.create_revision);
        output.field("ModRevision", kv.mod_revision);
        output.field("Version", kv.version);
        output.field("Value", quoted(&kv.value));
        output.field("Lease", kv.lease);
    }
    output.field("More", response.more);
    output.field("Count", response.count);
}

/// A string literal of Go.
fn quoted(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks().map(|chunk| {
        let text = String::from_iter(chunk.valid().chars().map(|it| match it {
            '"' | '\\' => format!("\\{it}"),
            _ => printable(it.to_string().as_bytes()),
        }));
        text + &printable(chunk.invalid())
    });
    format!("\"{}\"", String::from_iter(chunks))
}
