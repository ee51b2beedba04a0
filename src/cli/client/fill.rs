//! Writes the keys of `stele dev --load` to a member that has just started.

use std::time::Duration;

use http::HeaderMap;

use super::{CallError, Connector, TXN_BYTES, TXN_OPS};
use crate::net::Url;
use crate::net::dial::{DialSettings, Dialer};
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::request_op::Request::RequestPut;
use crate::proto::client::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

/// The member is on this machine, so this only keeps a failure from hanging.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Puts all pairs, without TLS and without a login.
pub(in crate::cli) async fn put_all(
    endpoint: &str,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
) -> Result<(), String> {
    let url = Url::of_endpoint(endpoint, false).map_err(|error| error.to_string())?;
    let connector = Connector {
        dialer: Dialer::new(DialSettings {
            tls: None,
            local_address: None,
            connect_limit: TIME_LIMIT,
            ping_interval: TIME_LIMIT,
            ping_timeout: TIME_LIMIT,
        }),
        headers: HeaderMap::new(),
    };
    let writing = connector.with_link(&url, async |link| {
        let mut kv = KvClient::new(link);
        let mut pairs = pairs.into_iter().peekable();
        while let Some(first) = pairs.next() {
            // A pair that is too large is alone in its transaction, so the error names its key.
            let context = format!("key {:?}", String::from_utf8_lossy(&first.0));
            let mut bytes = first.0.len() + first.1.len();
            let mut success = vec![put(first)];
            while success.len() < TXN_OPS
                && let Some(pair) = pairs.next_if(|(key, value)| {
                    bytes += key.len() + value.len();
                    bytes <= TXN_BYTES
                })
            {
                success.push(put(pair));
            }
            let txn = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            let written = kv.txn(txn).await;
            written.map_err(|status| CallError::from(status).context(context))?;
        }
        Ok(())
    });
    Ok(writing.await?)
}

fn put((key, value): (Vec<u8>, Vec<u8>)) -> RequestOp {
    let request = Some(RequestPut(PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }));
    RequestOp { request }
}
