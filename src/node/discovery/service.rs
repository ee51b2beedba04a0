//! Discovery through a running etcd. Each initial member registers its URLs under the new cluster's
//! token, and waits until the configured number of members have registered. The keys and values are
//! the same as etcd's (server/etcdserver/api/v3discovery).

use std::time::Duration;

use http::HeaderMap;
use thiserror::Error;
use tonic::Status;
use tracing::{info, warn};

use crate::config::{Config, ServiceDiscovery};
use crate::limits::tasks;
use crate::net::Url;
use crate::net::dial::{self, DialError, Dialer, Link};
use crate::proto::client::etcdserverpb::auth_client::AuthClient;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::{AuthenticateRequest, PutRequest, RangeRequest};
use crate::proto::client::mvccpb::KeyValue;

/// Interval for polling and retries. There is no timeout, because members may be started by hand.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub(crate) enum ServiceError {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: {0}")]
    BadUrl(#[from] crate::net::UrlError),
    #[error("discovery: no endpoint answers")]
    NoEndpoint,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("discovery: {0}")]
    Call(#[from] Status),
}

/// Registers this member, waits for the others, and returns them all.
///
/// # Errors
/// Fails if the token is unknown or the cluster is already full. Connection errors are retried.
pub(super) async fn join(
    service: &ServiceDiscovery,
    config: &Config,
) -> Result<String, ServiceError> {
    loop {
        match register_and_wait(service, config).await {
            Ok(members) => return Ok(members),
            Err(error @ (ServiceError::NoSize | ServiceError::BadSize | ServiceError::Full)) => {
                return Err(error);
            }
            Err(error) => warn!(%error, "a request to the discovery service failed; will retry"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Does the work of [`join`] over one connection.
async fn register_and_wait(
    service: &ServiceDiscovery,
    config: &Config,
) -> Result<String, ServiceError> {
    let prefix = format!("/_etcd/registry/{}", service.token);
    let id = config.initial.member_id(&service.token);
    let own_key = format!("{prefix}/members/{id:x}");
    let urls = config.initial.peer_urls.iter();
    let own_entries: Vec<_> = urls.map(|url| format!("{}={url}", config.name)).collect();
    let own_value = own_entries.join(",");

    let mut keys = Keys::connect(service).await?;
    loop {
        let size = keys.range(format!("{prefix}/_config/size"), false).await?;
        let size = &size.first().ok_or(ServiceError::NoSize)?.value;
        let Ok(size @ 1..) = String::from_utf8_lossy(size).parse::<usize>() else {
            return Err(ServiceError::BadSize);
        };
        let mut members = keys.range(format!("{prefix}/members"), true).await?;
        // If more members have registered than the cluster size allows, keep the earliest ones.
        members.sort_by_key(|member| member.create_revision);
        members.truncate(size);
        let is_registered = members.iter().any(|member| member.key == own_key);
        match (is_registered, members.len() == size) {
            (false, true) => return Err(ServiceError::Full),
            (false, false) => keys.put(own_key.clone(), own_value.clone()).await?,
            (true, false) => {
                info!(size, found = members.len(), "waiting for other members");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            (true, true) => {
                let values = members.iter().map(|kv| String::from_utf8_lossy(&kv.value));
                return Ok(values.collect::<Vec<_>>().join(","));
            }
        }
    }
}

/// A KV client of the discovery service.
struct Keys {
    client: KvClient<Link<tonic::body::Body>>,
    token: Option<String>,
    limit: Duration,
}

impl Keys {
    /// Connects to the first reachable endpoint.
    async fn connect(service: &ServiceDiscovery) -> Result<Keys, ServiceError> {
        let dialer = Dialer::new(dial::DialSettings {
            tls: service.tls.clone(),
            local_address: None,
            connect_limit: service.dial_timeout,
            ping_interval: service.ping_interval,
            ping_timeout: service.ping_timeout,
        });
        let mut failure = ServiceError::NoEndpoint;
        for endpoint in &service.endpoints {
            let url = Url::of_endpoint(endpoint, service.tls.is_some())?;
            match dialer.dial(&url, HeaderMap::new()).await {
                Ok((link, connection)) => {
                    // The task ends when `link` is dropped. A connection error fails the next call.
                    tasks::spawn(connection);
                    return Keys::log_in(link, service).await;
                }
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    async fn log_in(
        link: Link<tonic::body::Body>,
        service: &ServiceDiscovery,
    ) -> Result<Keys, ServiceError> {
        let mut keys = Keys {
            client: KvClient::new(link.clone()),
            token: None,
            limit: service.request_timeout,
        };
        if let Some((name, password)) = &service.user {
            let request = keys.request(AuthenticateRequest {
                name: name.clone(),
                password: password.clone(),
            });
            let answer = AuthClient::new(link).authenticate(request).await?;
            keys.token = Some(answer.into_inner().token);
        }
        Ok(keys)
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(self.limit);
        let token = self.token.as_ref().and_then(|token| token.parse().ok());
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Reads one key or, with `is_prefix`, all keys under it.
    async fn range(&mut self, key: String, is_prefix: bool) -> Result<Vec<KeyValue>, ServiceError> {
        let (key, range_end) = if is_prefix {
            // `0` is the character after `/`.
            (format!("{key}/"), format!("{key}0"))
        } else {
            (key, String::new())
        };
        let request = self.request(RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..RangeRequest::default()
        });
        Ok(self.client.range(request).await?.into_inner().kvs)
    }

    async fn put(&mut self, key: String, value: String) -> Result<(), ServiceError> {
        let request = self.request(PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        });
        self.client.put(request).await?;
        Ok(())
    }
}
