//! Asks a cluster for its id and member list, before this member knows its own id. Both etcd and
//! stele answer this request.

use std::net::IpAddr;
use std::time::Duration;

use http::{HeaderMap, Method};
use tokio::task::JoinSet;
use tonic::body::Body;

use super::bodies::members_from_json;
use super::calls::accepted;
use super::{EtcdLink, header};
use crate::http::dial::{self, Dialer};
use crate::http::tls::ClientTls;
use crate::http::{Url, UrlError};
use crate::proto::etcdserverpb::Member;

/// How long a joining member waits for a response from each URL.
const JOIN_LIMIT: Duration = Duration::from_secs(5);

/// Asks all `urls` for the cluster id and the member list, and returns the first response.
///
/// # Errors
/// Fails if no URL responds. The error lists each failure.
pub async fn members_of(
    urls: &[String],
    tls: Option<&ClientTls>,
    local_address: Option<IpAddr>,
) -> Result<(u64, Vec<Member>), String> {
    let dialer = Dialer::new(dial::DialSettings {
        tls: tls.cloned(),
        local_address,
        connect_limit: JOIN_LIMIT,
        ping_interval: JOIN_LIMIT,
        ping_timeout: JOIN_LIMIT,
    });
    // Ask concurrently, so that a silent URL does not delay the others.
    let mut asking = JoinSet::new();
    for url in urls {
        let (dialer, url) = (dialer.clone(), url.clone());
        asking.spawn(async move {
            let answer = tokio::time::timeout(JOIN_LIMIT, ask_members(dialer, &url)).await;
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

async fn ask_members(dialer: Dialer, text: &str) -> Result<(u64, Vec<Member>), String> {
    let url: Url = text.parse().map_err(|error: UrlError| error.to_string())?;
    let link = EtcdLink::with_headers(dialer, url, HeaderMap::new());
    link.connect().await.map_err(|error| error.to_string())?;
    let failed = |status: tonic::Status| format!("{text}: {}", status.message());
    let response = link
        .call(link.request(Method::GET, "/members", Body::empty()))
        .await
        .map_err(failed)?;
    let cluster_id = header::id(response.headers(), header::CLUSTER_ID);
    let members = members_from_json(&accepted(response).map_err(failed)?);
    cluster_id
        .zip(members.ok())
        .ok_or_else(|| format!("{text} is not a peer URL: it has no list of members"))
}
