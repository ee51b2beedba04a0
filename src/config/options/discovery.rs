//! Options for discovering the initial members without `--initial-cluster`, through DNS SRV records
//! or another etcd. `node` performs the discovery.

use std::time::Duration;

use super::tls::key_pair;
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid, path};
use crate::net::tls::{ClientTls, Trust};

/// Where to discover the initial members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Discovery {
    Dns(DnsDiscovery),
    Service(ServiceDiscovery),
}

/// Discovery through SRV records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Appended to the SRV service names. May be empty.
    pub service_suffix: String,
}

/// Discovery through another etcd, where each initial member registers its URLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceDiscovery {
    pub endpoints: Vec<String>,
    /// Identifies the new cluster in the discovery service. It is also used as the cluster token.
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub ping_interval: Duration,
    pub ping_timeout: Duration,
    /// `None` means that the connection does not use TLS.
    pub tls: Option<ClientTls>,
    /// The user name and password for the discovery service.
    pub user: Option<(String, String)>,
}

/// Reads the discovery options. Fails if more than one source of initial members is configured.
pub(crate) fn discovery(values: &FlagValues) -> Result<Option<Discovery>, ConfigError> {
    let domain = values.get(flags::DISCOVERY_SRV);
    let endpoints = values.get(flags::DISCOVERY_ENDPOINTS);
    let token = values.get(flags::DISCOVERY_TOKEN);
    let has_list = !values.get(flags::INITIAL_CLUSTER).is_empty();
    let ways = [has_list, !domain.is_empty(), !endpoints.is_empty()];
    if ways.into_iter().filter(|is_chosen| *is_chosen).count() > 1 {
        return invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if token.is_empty() != endpoints.is_empty() {
        return invalid("both --discovery-token and --discovery-endpoints must be set");
    }
    if !domain.is_empty() {
        return Ok(Some(Discovery::Dns(DnsDiscovery {
            domain,
            service_suffix: values.get(flags::DISCOVERY_SRV_NAME),
        })));
    }
    if endpoints.is_empty() {
        return Ok(None);
    }
    Ok(Some(Discovery::Service(ServiceDiscovery {
        endpoints,
        token,
        dial_timeout: values.get(flags::DISCOVERY_DIAL_TIMEOUT),
        request_timeout: values.get(flags::DISCOVERY_REQUEST_TIMEOUT),
        ping_interval: values.get(flags::DISCOVERY_KEEPALIVE_TIME),
        ping_timeout: values.get(flags::DISCOVERY_KEEPALIVE_TIMEOUT),
        tls: tls(values)?,
        user: user(values),
    })))
}

/// TLS is used if insecure transport is off, or if a certificate, a CA or skip-verify is set.
fn tls(values: &FlagValues) -> Result<Option<ClientTls>, ConfigError> {
    let trusts_anybody = values.get(flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY);
    let ca_file = path(values, flags::DISCOVERY_CACERT);
    let cert_file = path(values, flags::DISCOVERY_CERT);
    if values.get(flags::DISCOVERY_INSECURE_TRANSPORT)
        && !trusts_anybody
        && ca_file.is_none()
        && cert_file.is_none()
    {
        return Ok(None);
    }
    let trust = match trusts_anybody {
        true => Trust::Anybody,
        false => Trust::of(ca_file),
    };
    let key_pair = key_pair(values, flags::DISCOVERY_CERT, flags::DISCOVERY_KEY)?;
    Ok(Some(ClientTls::new(key_pair, trust)))
}

/// The password comes from its own flag or from `name:password`.
fn user(values: &FlagValues) -> Option<(String, String)> {
    let name = values.get(flags::DISCOVERY_USER);
    let password = values.get(flags::DISCOVERY_PASSWORD);
    if name.is_empty() {
        return None;
    }
    Some(match name.split_once(':') {
        Some((name, own)) if password.is_empty() => (name.to_owned(), own.to_owned()),
        _ => (name, password),
    })
}
