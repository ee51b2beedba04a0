//! Discovery through a running etcd. Each initial member registers its URLs under the new cluster's
//! token, and waits until the configured number of members have registered. The keys and values are
//! the same as etcd's (server/etcdserver/api/v3discovery).

use std::time::Duration;

use http::HeaderMap;
use thiserror::Error;
use tonic::Status;
use tracing::{info, warn};

use crate::config::{Config, ServiceDiscovery};
use crate::http::Url;
use crate::http::dial::{self, DialError, Dialer, Link};
use crate::proto::client::etcdserverpb::auth_client::AuthClient;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::{
    AuthenticateRequest, PutRequest, RangeRequest, RangeResponse,
};

/// Interval for polling and retries. There is no timeout, because members may be started by hand.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum ServiceError {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: {0}")]
    BadUrl(#[from] crate::http::UrlError),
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
    let urls = config.initial.peer_urls().iter();
    let own: Vec<String> = urls.map(|url| format!("{}={url}", config.name)).collect();
    let registration = Registration {
        folder: format!("/_etcd/registry/{}", service.token),
        id: format!("{:x}", config.initial.member_id(&service.token)),
        own: own.join(","),
    };
    let mut keys = None;
    loop {
        match registration.look(service, &mut keys).await {
            Ok(Some(members)) => return Ok(members),
            Ok(None) => {}
            Err(error @ (ServiceError::NoSize | ServiceError::BadSize | ServiceError::Full)) => {
                return Err(error);
            }
            Err(error) => warn!(%error, "the discovery service is asked again"),
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// This member's key and value in the discovery service.
struct Registration {
    folder: String,
    id: String,
    /// `name=url,...`
    own: String,
}

impl Registration {
    /// Polls once, and registers this member if necessary. Returns `None` while members are
    /// missing, and keeps the connection for the next poll.
    async fn look(
        &self,
        service: &ServiceDiscovery,
        kept: &mut Option<Keys>,
    ) -> Result<Option<String>, ServiceError> {
        let mut keys = match kept.take() {
            Some(keys) => keys,
            None => Keys::connect(service).await?,
        };
        let size = keys.range(format!("{}/_config/size", self.folder), false);
        let size = size.await?;
        let size = size.kvs.first().ok_or(ServiceError::NoSize)?;
        let size = std::str::from_utf8(&size.value).ok();
        let size = size.and_then(|size| size.parse::<usize>().ok());
        let size = size.filter(|size| *size > 0).ok_or(ServiceError::BadSize)?;

        let members = format!("{}/members", self.folder);
        let own_key = format!("{members}/{}", self.id);
        let mut found = keys.range(members.clone(), true).await?;
        let is_own = |key: &[u8]| key == own_key.as_bytes();
        if !found.kvs.iter().any(|record| is_own(&record.key)) {
            if found.kvs.len() >= size {
                return Err(ServiceError::Full);
            }
            keys.put(own_key.clone(), self.own.clone()).await?;
            found = keys.range(members, true).await?;
        }
        // If too many have registered at once, the earliest ones form the cluster.
        found.kvs.sort_by_key(|record| record.create_revision);
        let founders = &found.kvs[..found.kvs.len().min(size)];
        if founders.len() < size {
            info!(size, found = founders.len(), "waiting for other members");
            *kept = Some(keys);
            return Ok(None);
        }
        if !founders.iter().any(|record| is_own(&record.key)) {
            return Err(ServiceError::Full);
        }
        let founders = founders.iter();
        let founders = founders.map(|record| String::from_utf8_lossy(&record.value).into_owned());
        Ok(Some(founders.collect::<Vec<String>>().join(",")))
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
                    // The task ends when the link is dropped. The next call reports any connection
                    // error.
                    tokio::spawn(async move { drop(connection.await) });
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

    /// Reads one key or, with `is_folder`, all keys under it.
    async fn range(&mut self, key: String, is_folder: bool) -> Result<RangeResponse, ServiceError> {
        let (key, range_end) = match is_folder {
            // `0` is the character after `/`.
            true => (format!("{key}/"), format!("{key}0")),
            false => (key, String::new()),
        };
        let request = self.request(RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..RangeRequest::default()
        });
        Ok(self.client.range(request).await?.into_inner())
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
