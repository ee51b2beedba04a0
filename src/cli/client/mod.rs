//! Connection and login for the tools that call a running stele or etcd. The options and
//! environment variables are those of etcdctl.

mod check;
mod check_move;
mod error;
pub(super) mod fault;
mod fill;
mod go_json;
mod keys;
mod lease;
mod member;
mod metrics_page;
mod newest_write;
mod no_leader;
mod quota;
mod restore_range;
mod save;
mod status;
mod top;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use tokio::runtime::Runtime;

pub(super) use self::check::CheckTool;
use self::error::{CallError, CallErrorKind};
pub(super) use self::fill::put_all;
pub(super) use self::keys::{
    DeleteOptions, GetOptions, HistoryOptions, PutOptions, TxnOptions, WatchOptions,
};
pub(super) use self::lease::LeaseTool;
pub(super) use self::newest_write::NewestWrite;
pub(super) use self::quota::{QuotaRows, QuotaTool, quota_table};
pub(super) use self::restore_range::RestoreRangeOptions;
pub(super) use self::save::SaveOptions;
pub(super) use self::status::StatusOptions;
pub(super) use self::top::TopOptions;
use super::failure::{EXIT_ERROR, Failure};
use crate::config::parse_duration;
use crate::limits::tasks;
use crate::net::Url;
use crate::net::dial::{self, Dialer};
use crate::net::tls::{ClientTls, KeyPair, Trust};
use crate::proto::client::etcdserverpb::AuthenticateRequest;
use crate::proto::client::etcdserverpb::auth_client::AuthClient;
use crate::proto::health::HealthCheckRequest;
use crate::proto::health::health_check_response::ServingStatus;
use crate::proto::health::health_client::HealthClient;

/// etcdctl's default for `--command-timeout`, which applies to the commands of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// The time for a member that lags a little to apply our login, or a snapshot's revision.
const LAG: Duration = Duration::from_secs(1);

/// The idle time before a ping, and the time for its answer. Servers allow a ping every 5 s.
const PING_TIME: Duration = Duration::from_secs(10);

/// Limits for one transaction. They are below etcd's defaults of 128 operations and 1.5 MB.
const TXN_OPS: usize = 100;
const TXN_BYTES: usize = 500_000;

const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";
const IS_LEARNER: &str = "etcdserver: rpc not supported for learner";

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub(super) struct ClientOptions {
    /// Comma-separated client URLs of members; the first reachable one is used
    #[arg(
        long,
        env = "ETCDCTL_ENDPOINTS",
        default_value = "127.0.0.1:2379",
        value_delimiter = ','
    )]
    pub(super) endpoints: Vec<String>,
    /// CA certificates for verifying the server's certificate
    #[arg(long, env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, env = "ETCDCTL_CERT", requires = "key_file")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(
        long = "key",
        value_name = "KEY",
        env = "ETCDCTL_KEY",
        requires = "cert"
    )]
    key_file: Option<PathBuf>,
    /// Do not verify the server's TLS certificate
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", action = ArgAction::SetTrue)]
    insecure_skip_tls_verify: bool,
    /// With =false, use TLS for endpoints without a scheme, even without a certificate option
    #[arg(long, env = "ETCDCTL_INSECURE_TRANSPORT", default_value = "true")]
    insecure_transport: bool,
    /// User name, or name:password
    #[arg(long, env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// Password of --user
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Timeout for connecting
    #[arg(long, env = "ETCDCTL_DIAL_TIMEOUT", default_value = "2s", value_parser = parse_duration)]
    dial_timeout: Duration,
    /// Timeout for the whole command [default: 5s for put, get, del, txn, lease and status, else none]
    #[arg(long, env = "ETCDCTL_COMMAND_TIMEOUT", value_parser = parse_duration)]
    command_timeout: Option<Duration>,
}

type Link = dial::Link<tonic::body::Body>;

/// Opens connections that carry the user's token, if there is one.
#[derive(Clone)]
struct Connector {
    dialer: Dialer,
    headers: HeaderMap,
}

impl Connector {
    /// Runs `work` on a new connection to `url`.
    async fn with_link<T>(
        &self,
        url: &Url,
        work: impl AsyncFnOnce(Link) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let dialed = self.dial(url).await?;
        while_connected(dialed, work).await
    }

    fn dial<'a>(&'a self, url: &'a Url) -> Boxed<'a, Dialed> {
        Box::pin(async { Ok(self.dialer.dial(url, self.headers.clone()).await?) })
    }
}

/// Each command compiles the generic functions below again. They box their larger steps, so that
/// these are compiled only once.
type Boxed<'a, T> = LocalBoxFuture<'a, Result<T, CallError>>;

type Dialed = (Link, dial::LinkDriver);

/// A connection that is ready for a command's calls.
struct Session {
    dialed: Dialed,
    connector: Connector,
    has_logged_in: bool,
}

impl ClientOptions {
    /// Connects and runs `work`, within the command timeout.
    fn run<T>(&self, work: impl AsyncFnOnce(Link) -> Result<T, CallError>) -> Result<T, Failure> {
        self.block_on(self.connected(async |link, _| work(link).await))
    }

    /// Runs a whole command within the command timeout, and explains its error.
    fn block_on<T>(
        &self,
        working: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, Failure> {
        let mut output = None;
        self.block_on_boxed(Box::pin(async {
            output = Some(working.await?);
            Ok(())
        }))?;
        Ok(output.expect("the work has succeeded"))
    }

    fn block_on_boxed(&self, working: Boxed<'_, ()>) -> Result<(), Failure> {
        tasks::block_on(
            &runtime()?,
            no_leader::explained(self, self.limited(working)),
        )
    }

    /// Runs a command of one call, with etcdctl's default timeout and exit code.
    fn call<T>(&self, work: impl AsyncFnOnce(Link) -> Result<T, CallError>) -> Result<T, Failure> {
        let client = ClientOptions {
            command_timeout: self.command_timeout.or(Some(CALL_TIMEOUT)),
            ..self.clone()
        };
        let outcome = client.run(work);
        outcome.map_err(|failure| Failure::new(EXIT_ERROR, failure.text))
    }

    /// Runs `work` until it succeeds or is refused, each time with the next endpoint first. Until
    /// `work` has set `has_begun`, any error ends the command, because the options may be wrong.
    fn run_reconnecting<T>(
        &self,
        has_begun: &Cell<bool>,
        report: impl Fn(&CallError),
        work: impl AsyncFn(Link) -> Result<T, CallError>,
    ) -> Result<T, Failure> {
        self.block_on(self.reconnecting(has_begun, report, work))
    }

    async fn reconnecting<T>(
        &self,
        has_begun: &Cell<bool>,
        report: impl Fn(&CallError),
        work: impl AsyncFn(Link) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let mut client = self.clone();
        loop {
            match client.connected(async |link, _| work(link).await).await {
                Err(error) if has_begun.get() && error.kind != CallErrorKind::Refused => {
                    report(&error);
                }
                outcome => return outcome,
            }
            client.endpoints.rotate_left(1);
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn within_timeout<T>(
        &self,
        work: impl AsyncFnOnce(Link, &Connector) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        self.limited(self.connected(work).boxed_local()).await
    }

    async fn limited<T>(
        &self,
        working: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        match self.command_timeout {
            None => working.await,
            Some(limit) => match tokio::time::timeout(limit, working).await {
                Ok(result) => result,
                Err(_) => Err(CallError::timed_out()),
            },
        }
    }

    async fn connected<T>(
        &self,
        work: impl AsyncFnOnce(Link, &Connector) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let session = self.connect().boxed_local().await?;
        let connector = &session.connector;
        let outcome =
            while_connected(session.dialed, async |link| work(link, connector).await).await;
        if session.has_logged_in {
            return outcome.map_err(CallError::after_login);
        }
        outcome
    }

    /// Connects, and logs in if a user is configured.
    async fn connect(&self) -> Result<Session, CallError> {
        let dialer = Dialer::new(dial::DialSettings {
            tls: Some(self.tls()),
            local_address: None,
            connect_limit: self.dial_timeout,
            ping_interval: PING_TIME,
            ping_timeout: PING_TIME,
        });
        let (url, dialed) = self.choose_endpoint(&dialer).await?;
        let headers = HeaderMap::new();
        let mut connector = Connector { dialer, headers };
        let Some((name, password)) = self.credentials()? else {
            return Ok(Session {
                dialed,
                connector,
                has_logged_in: false,
            });
        };

        let request = AuthenticateRequest { name, password };
        let login = async |link| match AuthClient::new(link).authenticate(request).await {
            // etcdctl also goes on without a token.
            Err(status) if status.message() == AUTH_IS_OFF => Ok(None),
            response => Ok(Some(response?.into_inner().token)),
        };
        if let Some(token) = while_connected(dialed, login).await? {
            let token = HeaderValue::try_from(token).map_err(CallError::other)?;
            let name = HeaderName::from_static("token");
            connector.headers.insert(name, token);
        }

        // Reconnect to send the token, because headers cannot be added to an open connection.
        let dialed = connector.dial(&url).await.map_err(CallError::after_login)?;
        Ok(Session {
            dialed,
            connector,
            has_logged_in: true,
        })
    }

    /// Runs `work` on one member with the command's login, and once more if the member lags. For
    /// example, etcd rejects a token from another member until it has applied that login.
    async fn call_member<T>(
        &self,
        connector: &Connector,
        url: &Url,
        work: impl AsyncFn(Link) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        match connector.with_link(url, &work).await {
            Err(error) if error.kind == CallErrorKind::Lagging => tokio::time::sleep(LAG).await,
            outcome => return outcome,
        }

        // etcd before 3.5.3 and later releases never accept each other's tokens.
        let member = ClientOptions {
            endpoints: vec![url.to_string()],
            ..self.clone()
        };
        match member.connect().boxed_local().await {
            Ok(session) => while_connected(session.dialed, &work).await,
            // A learner takes no login.
            Err(_) => connector.with_link(url, &work).await,
        }
    }

    /// Dials the first endpoint that answers. One that does not serve, such as a learner, is the last choice.
    async fn choose_endpoint(&self, dialer: &Dialer) -> Result<(Url, Dialed), CallError> {
        let mut failure = CallError::other("no endpoints");
        let mut last_choice = None;
        let mut endpoints = self.named_endpoints().peekable();
        while let Some(endpoint) = endpoints.next() {
            let url = self.url(endpoint)?;
            let mut dialed = match dialer.dial(&url, HeaderMap::new()).await {
                Ok(dialed) => dialed,
                Err(error) => {
                    failure = error.into();
                    continue;
                }
            };
            if endpoints.peek().is_none() && last_choice.is_none() {
                return Ok((url, dialed));
            }
            match self.probe(&mut dialed).await {
                Some(ServingStatus::NotServing) => {
                    last_choice.get_or_insert((url, dialed));
                }
                Some(_) => return Ok((url, dialed)),
                None => {}
            }
        }
        last_choice.ok_or(failure)
    }

    fn named_endpoints(&self) -> impl Iterator<Item = &String> {
        self.endpoints.iter().filter(|it| !it.trim().is_empty())
    }

    /// The kernel accepts connections for a paused member too, so only a response shows that it runs.
    /// Like gRPC's clients, this asks `Watch`, which keeps a member that is only behind in use.
    async fn probe(&self, (link, connection): &mut Dialed) -> Option<ServingStatus> {
        let mut client = HealthClient::new(link.clone());
        let first_status = async {
            let mut statuses = client.watch(HealthCheckRequest::default()).await?;
            statuses.get_mut().message().await
        };
        let answered = tokio::select! {
            answered = tokio::time::timeout(self.dial_timeout, first_status) => answered.ok()?,
            _ = connection => return None,
        };
        Some(match answered {
            Ok(Some(response)) => response.status(),
            Err(status) if status.message() == IS_LEARNER => ServingStatus::NotServing,
            Err(status) if status.code() == tonic::Code::Unavailable => ServingStatus::NotServing,
            Ok(None) | Err(_) => ServingStatus::Unknown,
        })
    }

    /// Returns the user name and password, if a user is configured.
    fn credentials(&self) -> Result<Option<(String, String)>, String> {
        let Some(user) = self.user.as_ref().filter(|user| !user.is_empty()) else {
            return Ok(None);
        };
        let (name, password) = match (user.split_once(':'), self.password.as_deref()) {
            (Some(pair), None | Some("")) => pair,
            (_, Some(password)) => (user.as_str(), password),
            (None, None) => {
                return Err(
                    "--user needs a password; set ETCDCTL_PASSWORD, or use --user name:password"
                        .to_owned(),
                );
            }
        };
        Ok(Some((name.to_owned(), password.to_owned())))
    }

    /// An endpoint without a scheme uses TLS if any TLS option is set.
    fn url(&self, endpoint: &str) -> Result<Url, String> {
        let has_tls = self.cacert.is_some()
            || self.cert.is_some()
            || self.insecure_skip_tls_verify
            || !self.insecure_transport;
        Url::of_endpoint(endpoint, has_tls).map_err(|error| error.to_string())
    }

    fn tls(&self) -> ClientTls {
        let trust = match self.insecure_skip_tls_verify {
            true => Trust::Anybody,
            false => Trust::of(self.cacert.clone()),
        };
        let key_pair = self.cert.clone().zip(self.key_file.clone());
        let key_pair = key_pair.map(|(cert_file, key_file)| KeyPair {
            cert_file,
            key_file,
        });
        ClientTls::new(key_pair, trust)
    }
}

pub(super) fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Runs `work` while driving the connection. Fails if the connection ends first.
async fn while_connected<T>(
    (link, connection): Dialed,
    work: impl AsyncFnOnce(Link) -> Result<T, CallError>,
) -> Result<T, CallError> {
    // The connection closes when the last clone of `link` is dropped, so keep one until `work` is
    // done.
    tokio::select! {
        done = work(link.clone()).boxed_local() => done,
        ended = connection => Err(match ended {
            Ok(()) => CallError::other("the server has closed the connection"),
            Err(error) => CallError::broken(&error),
        }),
    }
}

/// Makes a request that fails at once if the member has no leader.
fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let yes = tonic::metadata::MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", yes);
    request
}

/// Converts a message between its server-side and client-side generated types.
fn convert<M: Message + Default>(message: &impl Message) -> M {
    M::decode(Bytes::from(message.encode_to_vec())).expect("both types have the same encoding")
}
