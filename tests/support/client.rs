//! Typed clients of one server, without limits on message sizes.

use bytes::Bytes;
use stele::proto::client::etcdserverpb::cluster_client::ClusterClient;
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::{CompactionRequest, LeaseGrantRequest, RangeRequest};
use tonic::transport::{Channel, Endpoint};

use super::certified;
use super::requests::{delete_request, get_request, put_request};

/// One client per service, all on the same connection. Cheap to clone.
#[derive(Clone)]
pub struct Clients {
    pub kv: KvClient<Channel>,
    pub watch: WatchClient<Channel>,
    pub lease: LeaseClient<Channel>,
    pub maintenance: MaintenanceClient<Channel>,
    pub cluster: ClusterClient<Channel>,
}

impl Clients {
    pub fn new(channel: Channel) -> Clients {
        Clients {
            kv: KvClient::new(channel.clone())
                .max_decoding_message_size(usize::MAX)
                .max_encoding_message_size(usize::MAX),
            watch: WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            maintenance: MaintenanceClient::new(channel.clone())
                .max_decoding_message_size(usize::MAX),
            cluster: ClusterClient::new(channel),
        }
    }
}

/// Calls that must succeed. Puts and deletes return their revision.
impl Clients {
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> i64 {
        let request = put_request(&key.into(), &value.into(), 0);
        let response = self.kv.clone().put(request).await.unwrap();
        response.into_inner().header.unwrap().revision
    }

    pub async fn delete(&self, key: impl Into<Bytes>, end: impl Into<Bytes>) -> i64 {
        let request = delete_request(&key.into(), &end.into());
        let response = self.kv.clone().delete_range(request).await.unwrap();
        response.into_inner().header.unwrap().revision
    }

    /// Counts the keys below `folder/` at `revision`. 0 selects the latest revision.
    pub async fn count(&self, folder: &str, revision: i64) -> usize {
        let request = RangeRequest {
            range_end: format!("{folder}0").into(),
            revision,
            count_only: true,
            ..get_request(format!("{folder}/"))
        };
        let response = self.kv.clone().range(request).await.unwrap();
        response.get_ref().count as usize
    }

    pub async fn grant(&self, id: i64, ttl: i64) {
        let request = LeaseGrantRequest { id, ttl };
        self.lease.clone().lease_grant(request).await.unwrap();
    }

    /// Compacts, and waits until the compacted revisions have been removed.
    pub async fn compact(&self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.kv.clone().compact(request).await.unwrap();
    }
}

/// Connects lazily, and reconnects after a failure. The HTTP/2 windows are large so that flow
/// control does not slow down responses of many MiB.
pub fn channel(url: &str) -> Channel {
    const WINDOW_BYTES: u32 = 16 << 20;
    // The connector does the TLS handshake, so tonic must not see the scheme.
    let endpoint = Endpoint::from_shared(url.replacen("https:", "http:", 1))
        .expect("an address of our own making")
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    match url.strip_prefix("https://") {
        Some(address) => {
            endpoint.connect_with_connector_lazy(certified::connector(address.to_owned(), "ann"))
        }
        None => endpoint.connect_lazy(),
    }
}
