//! Discovers the initial members through DNS SRV records or another etcd (`service`). The result
//! has the format of `--initial-cluster`.

pub(super) mod initial_cluster;
mod service;

use std::collections::HashMap;
use std::net::SocketAddr;

use futures_util::FutureExt as _;
use thiserror::Error;
use tokio::net::lookup_host;
use tracing::info;

use super::StartError;
use crate::config::{Config, Discovery, DnsDiscovery, FirstStart};
use crate::limits::tasks;
use crate::net::Url;
use crate::net::dns::{DnsError, Resolver};
pub(super) use service::ServiceError;

/// Why no members were found.
#[derive(Debug, Error)]
pub(crate) enum DiscoveryError {
    #[error(transparent)]
    Resolver(#[from] DnsError),
    #[error("error querying DNS SRV records for _{service} {source}")]
    Lookup { service: String, source: DnsError },
    #[error("error querying DNS SRV records for _{service} {problem}")]
    Unusable { service: String, problem: String },
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotListed(String),
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// The members that the options list, or that discovery finds.
pub(super) async fn first_start(config: &Config) -> Result<FirstStart, StartError> {
    let mut initial = config.initial.clone();
    let name = config.name.clone();
    if let Some(members) = discover(config).boxed().await? {
        initial.set_discovered(members);
    }
    Ok(tasks::spawn_blocking(move || initial.start(&name)).await??)
}

/// Returns the members as `name=url,...`, or `None` if discovery is not configured.
async fn discover(config: &Config) -> Result<Option<String>, DiscoveryError> {
    let members = match &config.initial.discovery {
        None => return Ok(None),
        Some(Discovery::Dns(dns)) => {
            let resolver = Resolver::of_system()?;
            by_dns(&resolver, dns, &config.name, &config.initial.peer_urls).await?
        }
        Some(Discovery::Service(service)) => service::join(service, config).await?,
    };
    info!(members, "discovered the initial members");
    Ok(Some(members))
}

/// Looks up the SRV records of both TLS and plain-text peers; one kind is enough. The record that
/// resolves to our own peer address gets our name. The others get numbers as temporary names.
async fn by_dns(
    resolver: &Resolver,
    dns: &DnsDiscovery,
    name: &str,
    own_urls: &[Url],
) -> Result<String, DiscoveryError> {
    let suffix = match dns.service_suffix.as_str() {
        "" => String::new(),
        suffix => format!("-{suffix}"),
    };
    let own = own_addresses(own_urls).await;
    let mut members: Vec<String> = Vec::new();
    let mut failure = None;
    let mut others = 0;
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("{service}{suffix}");
        let offers = match resolver.offers(&service, &dns.domain).await {
            Ok(offers) => offers,
            Err(source) => {
                failure.get_or_insert(DiscoveryError::Lookup { service, source });
                continue;
            }
        };
        for offer in offers {
            let url = format!("{scheme}://{}:{}", offer.host, offer.port);
            let address = address(&offer.host, offer.port).await;
            let mut skip = |problem| {
                let service = service.clone();
                failure.get_or_insert(DiscoveryError::Unusable { service, problem });
            };
            match address.map(|address| own.get(&address)) {
                Err(problem) => skip(problem),
                Ok(Some(own)) if !own.as_str().starts_with(&format!("{scheme}:")) => skip(format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with \
                     expected peer {own}"
                )),
                Ok(Some(_)) => members.push(format!("{name}={url}")),
                Ok(None) => {
                    members.push(format!("{others}={url}"));
                    others += 1;
                }
            }
        }
    }
    let is_own = |member: &String| member.starts_with(&format!("{name}="));
    match failure {
        Some(failure) if members.is_empty() => Err(failure),
        _ if members.iter().any(is_own) => Ok(members.join(",")),
        _ => Err(DiscoveryError::NotListed(name.to_owned())),
    }
}

/// Maps the resolved address of each advertised peer URL to that URL.
async fn own_addresses(urls: &[Url]) -> HashMap<SocketAddr, &Url> {
    let mut addresses = HashMap::new();
    for url in urls {
        if let Some((host, port)) = url.host_and_port()
            && let Ok(address) = address(host, port).await
        {
            addresses.insert(address, url);
        }
    }
    addresses
}

async fn address(host: &str, port: u16) -> Result<SocketAddr, String> {
    let addresses = lookup_host((host, port)).await;
    let mut addresses = addresses.map_err(|error| error.to_string())?;
    addresses
        .next()
        .ok_or_else(|| format!("{host} has no address"))
}
