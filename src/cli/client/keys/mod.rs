//! The commands on keys: `put`, `get`, `del`, `txn`, `watch` and `history`.
//!
//! The first five have etcdctl's common options and its output. All use only etcd's API, so they
//! work with etcd too.

mod get;
mod history;
mod output;
mod txn;
mod watch;
mod write;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::Args;

pub(in crate::cli) use self::get::GetOptions;
pub(in crate::cli) use self::history::HistoryOptions;
pub(in crate::cli) use self::txn::TxnOptions;
pub(in crate::cli) use self::watch::WatchOptions;
pub(in crate::cli) use self::write::{DeleteOptions, PutOptions};
use super::Link;
use crate::cli::failure::{EXIT_BAD_ARGS, Failure};
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::state::storage::keys::prefix_end;

/// As a key, this is the smallest one. As a range end, it means no upper bound.
const UNBOUNDED: Bytes = Bytes::from_static(&[0]);

#[derive(Debug, Args)]
struct RangeOptions {
    /// The key, or the first key of a range
    key: OsString,
    /// The key before which the range ends
    range_end: Option<OsString>,
    /// All keys that begin with KEY; '' for all keys
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY on
    #[arg(long)]
    from_key: bool,
}

impl RangeOptions {
    /// The key and the range end of a request.
    fn bounds(&self) -> Result<(Bytes, Bytes), Failure> {
        let key = bytes(&self.key);
        match (&self.range_end, self.prefix, self.from_key) {
            (end, false, false) => Ok((key, end.as_ref().map(bytes).unwrap_or_default())),
            (None, true, false) => Ok(prefix_bounds(key)),
            (None, false, true) => Ok((key.max(UNBOUNDED), UNBOUNDED)),
            _ => Err(Failure::new(
                EXIT_BAD_ARGS,
                "give only one of a range end, --prefix and --from-key",
            )),
        }
    }
}

/// The key and the range end of a request for all keys with this prefix.
pub(super) fn prefix_bounds(prefix: Bytes) -> (Bytes, Bytes) {
    let end = prefix_end(&prefix).map_or(UNBOUNDED, Bytes::from);
    (prefix.max(UNBOUNDED), end)
}

fn bytes(argument: &OsString) -> Bytes {
    argument.clone().into_vec().into()
}

pub(super) fn kv_client(link: Link) -> KvClient<Link> {
    KvClient::new(link).max_decoding_message_size(usize::MAX)
}
