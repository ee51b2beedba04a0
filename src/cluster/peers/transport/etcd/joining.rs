//! Asks peers about their cluster before this member takes part in it: for the cluster's id and
//! members, and for a peer's release and hash. Both etcd and stele answer these requests.

use std::net::IpAddr;
use std::time::Duration;

use http::{HeaderMap, Method, StatusCode};
use tokio::task::JoinSet;
use tonic::body::Body;

use super::call_encoding::members_from_json;
use super::calls::accepted;
use super::link::{full, refusal_text};
use super::{BodyReader, EtcdLink, header};
use crate::cluster::peers::transport::handshake;
use crate::net::dial::{self, Dialer};
use crate::net::tls::ClientTls;
use crate::net::{Url, UrlError};
use crate::proto::etcdserverpb::{HashKvResponse, Member};
use crate::state::machine::members::Identity;
use crate::state::machine::version::Version;

/// How long a joining member waits for a response from each URL, as in etcd. The peer may need a
/// slow lookup to check our certificate.
const JOIN_LIMIT: Duration = Duration::from_secs(10);

/// How long the lookup of a peer's name may delay the start. A resolver has up to three name
/// servers, and waits five seconds for each silent one.
const LOOKUP_LIMIT: Duration = Duration::from_secs(12);

/// Asks all `urls` for the cluster id and the member list, and returns the first response.
///
/// # Errors
/// Fails if no URL responds. The error lists each failure.
pub(crate) async fn members_of(
    urls: &[String],
    tls: Option<&ClientTls>,
    local_address: Option<IpAddr>,
) -> Result<(u64, Vec<Member>), String> {
    let inquiry = PeerInquiry::new(tls, local_address);
    // Ask concurrently, so that a silent URL does not delay the others.
    let mut asking = JoinSet::new();
    for url in urls {
        let (inquiry, url) = (inquiry.clone(), url.clone());
        asking.spawn(async move {
            PeerInquiry::look_up(&url).await?;
            let answer = tokio::time::timeout(JOIN_LIMIT, inquiry.members(&url)).await;
            answer.unwrap_or_else(|_| Err(format!("{url} does not answer")))
        });
    }
    let mut failures = Vec::new();
    while let Some(asked) = asking.join_next().await {
        match asked {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(failure)) => failures.push(failure),
            // The panic has been reported by the panic hook.
            Err(error) => failures.push(error.to_string()),
        }
    }
    failures.sort();
    Err(failures.join("; "))
}

/// Asks one peer at a time, by its peer URL. The caller must set a timeout. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerInquiry {
    dialer: Dialer,
}

impl PeerInquiry {
    pub(crate) fn new(tls: Option<&ClientTls>, local_address: Option<IpAddr>) -> PeerInquiry {
        let dialer = Dialer::new(dial::DialSettings {
            tls: tls.cloned(),
            local_address,
            connect_limit: JOIN_LIMIT,
            ping_interval: JOIN_LIMIT,
            ping_timeout: JOIN_LIMIT,
        });
        PeerInquiry { dialer }
    }

    /// Resolves the peer's name, so that a slow name server does not use up a question's timeout.
    pub(crate) async fn look_up(url: &str) -> Result<(), String> {
        let url: Url = url.parse().map_err(|error: UrlError| error.to_string())?;
        let found = dial::resolve(&url, LOOKUP_LIMIT).await;
        found.map(drop).map_err(|error| error.to_string())
    }

    /// The id of the peer's cluster, and its members.
    pub(crate) async fn members(&self, url: &str) -> Result<(u64, Vec<Member>), String> {
        let link = self.connect(url, HeaderMap::new()).await?;
        let request = link.request(Method::GET, "/members", Body::empty());
        let response = link.call(request).await.map_err(failed(url))?;
        let cluster_id = header::id(response.headers(), header::CLUSTER_ID);
        let members = members_from_json(&accepted(response).map_err(failed(url))?);
        cluster_id
            .zip(members.ok())
            .ok_or_else(|| format!("{url} is not a peer URL: it has no list of members"))
    }

    /// The release of etcd that the peer reports, such as `3.5.16`.
    pub(crate) async fn release(&self, url: &str) -> Result<String, String> {
        let link = self.connect(url, HeaderMap::new()).await?;
        Ok(link.version().await.map_err(failed(url))?.server)
    }

    /// The peer's HashKV at `revision`. 0 is its latest revision.
    pub(crate) async fn hash_kv(&self, url: &str, revision: i64) -> Result<HashKvResponse, String> {
        let link = self.connect(url, HeaderMap::new()).await?;
        link.hash_kv(revision).await.map_err(failed(url))
    }

    /// Whether the peer knows that this member was removed. Only the request for a stream tells
    /// that. The request names no receiver, so etcd does not open the stream.
    pub(crate) async fn has_removed(&self, url: &str, own: Identity) -> Result<bool, String> {
        let headers = handshake::header_map([
            (header::CLUSTER_ID, format!("{:x}", own.cluster_id)),
            (header::VERSION, Version::OWN.text()),
            (header::MIN_CLUSTER_VERSION, "3.0.0".to_owned()),
        ]);
        let link = self.connect(url, headers).await?;
        let path = format!("/raft/stream/message/{:x}", own.member_id);
        let request = link.request(Method::GET, &path, Body::empty());
        let response = link.open(request).await.map_err(failed(url))?;
        Ok(response.status() == StatusCode::GONE)
    }

    /// Posts JSON, and returns the body of a successful response.
    pub(in crate::cluster::peers) async fn post(
        &self,
        url: &str,
        path: &str,
        json: Vec<u8>,
    ) -> Result<BodyReader, String> {
        let headers = handshake::header_map([("content-type", "application/json".to_owned())]);
        let link = self.connect(url, headers).await?;
        let request = link.request(Method::POST, path, full(json));
        let response = link.open(request).await.map_err(failed(url))?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            StatusCode::NOT_FOUND => Err(format!("{url} runs etcd")),
            _ => Err(format!("{url}: {}", refusal_text(response).await)),
        }
    }

    async fn connect(&self, url: &str, headers: HeaderMap) -> Result<EtcdLink, String> {
        let url: Url = url.parse().map_err(|error: UrlError| error.to_string())?;
        let link = EtcdLink::with_headers(self.dialer.clone(), url, headers);
        link.connect().await.map_err(|error| error.to_string())?;
        Ok(link)
    }
}

/// The URLs of the member that has sent a request, in either protocol.
pub(in crate::cluster::peers) fn caller_urls(headers: &HeaderMap) -> Option<Vec<String>> {
    let names = [handshake::PEER_URLS, header::PEER_URLS];
    let urls = names.iter().find_map(|name| header::text(headers, name))?;
    let checked = |url: &str| Some(url.parse::<Url>().ok()?.to_string());
    urls.split(',').map(checked).collect()
}

fn failed(url: &str) -> impl Fn(tonic::Status) -> String {
    move |status| format!("{url}: {}", status.message())
}
