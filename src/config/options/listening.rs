//! Options for listen and advertise URLs, connection keep-alives, and allowed origins and hosts.

use crate::api::web::ConsoleMode;
use crate::config::flags::{self, Key};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, invalid};
use crate::net::{AllowLists, Http2Server, Origins, Url, listener};

/// Where to accept connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listen {
    /// These serve gRPC. They also serve plain HTTP if `client_http` is empty.
    pub client: Vec<Url>,
    pub client_http: Vec<Url>,
    /// These serve only metrics and health checks.
    pub metrics: Vec<Url>,
    /// These serve the other members.
    pub peer: Vec<Url>,
    pub sockets: listener::SocketOptions,
}

pub(crate) fn listen(values: &FlagValues) -> Result<Listen, ConfigError> {
    let urls = |key: Key<Vec<Url>>| {
        let urls = values.get(key);
        match urls.iter().find_map(|url| url.check_bindable().err()) {
            Some(error) => invalid(format!("--{}: {error}", key.flag.name)),
            None => Ok(urls),
        }
    };
    let listen = Listen {
        client: urls(flags::LISTEN_CLIENT_URLS)?,
        client_http: urls(flags::LISTEN_CLIENT_HTTP_URLS)?,
        metrics: urls(flags::LISTEN_METRICS_URLS)?,
        peer: urls(flags::LISTEN_PEER_URLS)?,
        sockets: listener::SocketOptions {
            reuses_port: values.get(flags::SOCKET_REUSE_PORT),
        },
    };
    if listen.client.is_empty() {
        return invalid("--listen-client-urls needs at least one URL");
    }
    if listen.peer.is_empty() {
        return invalid("--listen-peer-urls needs at least one URL");
    }
    Ok(listen)
}

pub(crate) fn advertise_client_urls(values: &FlagValues) -> Result<Vec<Url>, ConfigError> {
    // As in etcd, a configuration file may omit the advertise URLs.
    if values.is_given(flags::LISTEN_CLIENT_URLS.flag)
        && !values.is_given(flags::ADVERTISE_CLIENT_URLS.flag)
        && !values.is_from_file
    {
        return invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        );
    }
    advertised(values, flags::ADVERTISE_CLIENT_URLS)
}

/// Reads and validates a list of advertise URLs.
pub(super) fn advertised(values: &FlagValues, key: Key<Vec<Url>>) -> Result<Vec<Url>, ConfigError> {
    let (urls, name) = (values.get(key), key.flag.name);
    if urls.is_empty() {
        return invalid(format!("--{name} needs at least one URL"));
    }
    match urls.iter().find_map(|url| url.check_advertisable().err()) {
        Some(error) => invalid(format!("--{name}: {error}")),
        None => Ok(urls),
    }
}

pub(crate) fn connections(values: &FlagValues) -> listener::PortSettings {
    let ping_interval = values.get(flags::GRPC_KEEPALIVE_INTERVAL);
    listener::PortSettings {
        from: "client",
        max_concurrent_streams: values.get(flags::MAX_CONCURRENT_STREAMS),
        ping_interval: Some(ping_interval).filter(|interval| !interval.is_zero()),
        ping_timeout: values.get(flags::GRPC_KEEPALIVE_TIMEOUT),
        min_ping_interval: values.get(flags::GRPC_KEEPALIVE_MIN_TIME),
    }
}

pub(crate) fn console(values: &FlagValues) -> Result<Option<ConsoleMode>, ConfigError> {
    match values.get(flags::STELE_CONSOLE).as_str() {
        "off" => Ok(None),
        "read" => Ok(Some(ConsoleMode::Read)),
        "write" => Ok(Some(ConsoleMode::Write)),
        other => invalid(format!(
            "--stele-console is {other:?}, but must be off, read or write"
        )),
    }
}

pub(crate) fn access(values: &FlagValues) -> Result<AllowLists, ConfigError> {
    let origins = Origins::parse(&values.get(flags::CORS));
    let origins = origins.or_else(|reason| invalid(format!("--cors: {reason}")))?;
    Ok(AllowLists {
        origins,
        hosts: values.get(flags::HOST_WHITELIST),
    })
}

pub(crate) fn http2_server(values: &FlagValues) -> Result<Http2Server, ConfigError> {
    match values.get(flags::STELE_HTTP2_SERVER).as_str() {
        "own" => Ok(Http2Server::Own),
        "tonic" => Ok(Http2Server::Tonic),
        other => invalid(format!(
            "--stele-http2-server is {other:?}, but must be own or tonic"
        )),
    }
}
