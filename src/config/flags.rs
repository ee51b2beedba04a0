//! The table of flags: name, type, default, and whether stele supports it.
//!
//! It lists every option of etcd, because stele must start with any existing unit file,
//! manifest or compose file. The parsers, the help text and the warnings about ignored options
//! all use this table. The parent module interprets the values.

use std::marker::PhantomData;
use std::time::Duration;

use super::value::{FlagKind, Typed};
use crate::net::Url;
use Group::*;

/// One option: a flag, its environment variable and its key in a configuration file.
pub(super) struct Flag {
    /// The name without leading dashes. The environment variable is derived from it.
    pub(super) name: &'static str,
    pub(super) kind: FlagKind,
    /// The default value, written as on the command line.
    pub(super) default: &'static str,
    pub(super) group: Group,
    pub(super) support: Support,
    /// The option's key in a configuration file, with `/` between nested keys. Empty if the option
    /// cannot be set in a file.
    pub(super) file_key: &'static str,
    pub(super) help: &'static str,
}

/// A typed reference to a flag. Reading an unknown flag, or using the wrong type, does not compile.
pub(super) struct Key<T> {
    pub(super) flag: &'static Flag,
    value: PhantomData<T>,
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Key<T> {
        *self
    }
}

impl<T> Copy for Key<T> {}

/// Headings of the help text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Stele,
    /// Flags that etcd has removed. The help text does not show them.
    Old,
}

impl Group {
    /// The groups and their headings, in the order in which the help text shows them.
    pub(super) const SHOWN: [(Group, &str); 10] = [
        (Member, "Member"),
        (Clustering, "Clustering"),
        (Security, "Security"),
        (Auth, "Auth"),
        (Monitoring, "Profiling and monitoring"),
        (Logging, "Logging"),
        (Tracing, "Distributed tracing"),
        (Features, "Features"),
        (Unsafe, "Unsafe"),
        (Stele, "Only in stele"),
    ];
}

/// How a given option is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    Works,
    /// Not implemented yet. The option is ignored with a warning.
    Later(&'static str),
    /// Does not apply to stele. The option is ignored with a warning.
    NoCounterpart(&'static str),
    /// Cannot safely be ignored, so the start fails.
    Refused(&'static str),
    /// An older name of another flag.
    RenamedTo(&'static str),
    /// An older name of a feature gate.
    Gate(&'static str),
    /// Obsolete in etcd too. The option is ignored with a warning.
    Dropped,
}

/// Declares a supported flag. Its name is also its key in a configuration file. The `flags!` macro
/// fills in `kind` later.
const fn flag(name: &'static str, default: &'static str, group: Group, help: &'static str) -> Flag {
    Flag {
        name,
        kind: FlagKind::Text,
        default,
        group,
        support: Support::Works,
        file_key: name,
        help,
    }
}

/// Declares an old name of a flag. Both names must have the same type.
const fn renamed(name: &'static str, new: &'static str) -> Flag {
    flag(name, "", Old, "").support(Support::RenamedTo(new))
}

/// Declares an old flag that a feature gate has replaced.
const fn gate(name: &'static str, gate: &'static str) -> Flag {
    flag(name, "false", Old, "").support(Support::Gate(gate))
}

/// A flag that has had no effect since etcd 2.0. It needs no value.
const fn dropped(name: &'static str) -> Flag {
    let mut flag = flag(name, "", Old, "").support(Support::Dropped).file("");
    flag.kind = FlagKind::Switch;
    flag
}

impl Flag {
    const fn support(mut self, support: Support) -> Flag {
        self.support = support;
        self
    }

    const fn later(self, why: &'static str) -> Flag {
        self.support(Support::Later(why))
    }

    const fn no_counterpart(self, why: &'static str) -> Flag {
        self.support(Support::NoCounterpart(why))
    }

    const fn refused(self, why: &'static str) -> Flag {
        self.support(Support::Refused(why))
    }

    const fn file(mut self, key: &'static str) -> Flag {
        self.file_key = key;
        self
    }

    const fn one_of(mut self, choices: &'static [&'static str]) -> Flag {
        self.kind = FlagKind::Choice(choices);
        self
    }

    /// Sets the flag's kind, unless its row in the table has already set one.
    const fn of(mut self, kind: FlagKind) -> Flag {
        if matches!(self.kind, FlagKind::Text) {
            self.kind = kind;
        }
        self
    }

    /// Whether the flag's value must be hidden when options are printed.
    pub(super) fn is_secret(&self) -> bool {
        matches!(self.name, "discovery-user" | "discovery-password")
    }
}

/// The name of a flag's environment variable.
pub(super) fn variable(flag: &str) -> String {
    VARIABLE_PREFIX.to_owned() + &flag.to_uppercase().replace('-', "_")
}

/// The prefix of the flags' environment variables.
pub(super) const VARIABLE_PREFIX: &str = "ETCD_";

pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Suggests a flag for a mistyped name. At most one letter in three may differ.
pub(super) fn most_similar(name: &str) -> Option<&'static Flag> {
    let name = name.to_lowercase();
    FLAGS
        .iter()
        .filter(|flag| flag.group != Old)
        .map(|flag| (strsim::osa_distance(&name, flag.name), flag))
        .filter(|(edits, flag)| edits * 3 <= flag.name.len())
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, flag)| flag)
}

/// Defines a [`Key`] for each row, and the list `FLAGS`. A row is named `_` if no code reads it.
macro_rules! flags {
    ($($key:tt: $kind:ty = $flag:expr;)*) => {
        $(pub(super) const $key: Key<$kind> = Key {
            flag: &$flag.of(<$kind as Typed>::KIND),
            value: PhantomData,
        };)*

        pub(super) const FLAGS: &[Flag] = &[$($flag.of(<$kind as Typed>::KIND)),*];
    };
}

// Why some options have no effect.
const NO_BBOLT: &str = "it tunes bbolt, which is not here";
const NO_PAUSES: &str = "a compaction drops whole files and needs no pauses";
const DISCOVERY_GONE: &str =
    "the discovery of etcd's second version is gone, as in etcd 3.7; use --discovery-endpoints";

// Keep each row on one line, so that this reads as a table.
flags! {
    // Member
    NAME: String = flag("name", "default", Member, "Name of this member.");
    DATA_DIR: String = flag("data-dir", "", Member, "Directory of all durable state (default ${name}.etcd, or ${name}.stele if that has data). A directory of etcd is imported in place.");
    WAL_DIR: String = flag("wal-dir", "", Member, "Directory of the log, when not in the data directory.");
    SNAPSHOT_COUNT: u64 = flag("snapshot-count", "10000", Member, "Applied entries between two shortenings of the log.");
    HEARTBEAT_INTERVAL: u64 = flag("heartbeat-interval", "100", Member, "Time between two heartbeats of the leader, in milliseconds.");
    ELECTION_TIMEOUT: u64 = flag("election-timeout", "1000", Member, "Time without heartbeats after which a member stands for election, in milliseconds.");
    INITIAL_ELECTION_TICK_ADVANCE: bool = flag("initial-election-tick-advance", "true", Member, "Shorten the wait before the first election.");
    LISTEN_PEER_URLS: Vec<Url> = flag("listen-peer-urls", "http://localhost:2380", Member, "URLs to accept peers on.");
    LISTEN_CLIENT_URLS: Vec<Url> = flag("listen-client-urls", "http://localhost:2379", Member, "URLs to accept clients on, gRPC and HTTP alike.");
    LISTEN_CLIENT_HTTP_URLS: Vec<Url> = flag("listen-client-http-urls", "", Member, "URLs to accept HTTP clients on; then those of --listen-client-urls speak gRPC only.");
    _: u64 = flag("max-snapshots", "5", Member, "Snapshot files to keep.").no_counterpart("the state on disk is the snapshot");
    _: u64 = flag("max-wals", "5", Member, "Log files to keep.").no_counterpart("the log is shortened as soon as its entries are in the store");
    QUOTA_BACKEND_BYTES: i64 = flag("quota-backend-bytes", "0", Member, "Size of the store above which writes are refused (0: 2 GiB, below 0: no limit).");
    _: String = flag("backend-bbolt-freelist-type", "map", Member, "Kind of free list of bbolt.").no_counterpart(NO_BBOLT);
    _: Duration = flag("backend-batch-interval", "0s", Member, "Longest time before the store commits.").no_counterpart(NO_BBOLT);
    _: i64 = flag("backend-batch-limit", "0", Member, "Most operations before the store commits.").no_counterpart(NO_BBOLT);
    MAX_TXN_OPS: u64 = flag("max-txn-ops", "128", Member, "Most operations in a transaction.");
    MAX_REQUEST_BYTES: u64 = flag("max-request-bytes", "1572864", Member, "Largest write request, in bytes.");
    MAX_CONCURRENT_STREAMS: u32 = flag("max-concurrent-streams", "4294967295", Member, "Most concurrent streams of one client connection.");
    GRPC_KEEPALIVE_MIN_TIME: Duration = flag("grpc-keepalive-min-time", "5s", Member, "Shortest time between two pings of a client.");
    GRPC_KEEPALIVE_INTERVAL: Duration = flag("grpc-keepalive-interval", "2h", Member, "Time without traffic after which a client is pinged (0: never).");
    GRPC_KEEPALIVE_TIMEOUT: Duration = flag("grpc-keepalive-timeout", "20s", Member, "Time to wait for the answer to a ping.");
    SOCKET_REUSE_PORT: bool = flag("socket-reuse-port", "false", Member, "Set SO_REUSEPORT on listeners.").file("socket-options/reuse-port");
    _: bool = flag("socket-reuse-address", "false", Member, "Set SO_REUSEADDR on listeners (it always is).").file("socket-options/reuse-address");
    _: bool = flag("memory-mlock", "false", Member, "Keep the process's memory from being swapped out.").no_counterpart("the store is not mapped into memory");

    // Clustering
    INITIAL_ADVERTISE_PEER_URLS: Vec<Url> = flag("initial-advertise-peer-urls", "http://localhost:2380", Clustering, "Peer URLs of this member that others are told.");
    INITIAL_CLUSTER: String = flag("initial-cluster", "", Clustering, "Members to bootstrap with, as name=url,... (default ${name}=${initial-advertise-peer-urls}).");
    INITIAL_CLUSTER_STATE: String = flag("initial-cluster-state", "new", Clustering, "Bootstrap a new cluster, or join an existing one.").one_of(&["new", "existing"]);
    INITIAL_CLUSTER_TOKEN: String = flag("initial-cluster-token", "etcd-cluster", Clustering, "Token that makes the cluster's ids unique.");
    ADVERTISE_CLIENT_URLS: Vec<Url> = flag("advertise-client-urls", "http://localhost:2379", Clustering, "Client URLs of this member that clients are told.");
    DISCOVERY_SRV: String = flag("discovery-srv", "", Clustering, "DNS domain whose SRV records name the members to bootstrap with.");
    DISCOVERY_SRV_NAME: String = flag("discovery-srv-name", "", Clustering, "Suffix of the services to look up: _etcd-server-ssl-<suffix>._tcp and _etcd-server-<suffix>._tcp.");
    DISCOVERY_ENDPOINTS: Vec<String> = flag("discovery-endpoints", "", Clustering, "Endpoints of an etcd through which the members to bootstrap with find each other.").file("discovery-config/client/endpoints");
    DISCOVERY_TOKEN: String = flag("discovery-token", "", Clustering, "Name of the new cluster at the discovery service.").file("discovery-config/token");
    DISCOVERY_DIAL_TIMEOUT: Duration = flag("discovery-dial-timeout", "2s", Clustering, "Time to connect to the discovery service.").file("discovery-config/client/dial-timeout");
    DISCOVERY_REQUEST_TIMEOUT: Duration = flag("discovery-request-timeout", "5s", Clustering, "Time a request to it may take.").file("discovery-config/client/request-timeout");
    DISCOVERY_KEEPALIVE_TIME: Duration = flag("discovery-keepalive-time", "2s", Clustering, "Time between two pings to it.").file("discovery-config/client/keepalive-time");
    DISCOVERY_KEEPALIVE_TIMEOUT: Duration = flag("discovery-keepalive-timeout", "6s", Clustering, "Time to wait for the answer to a ping.").file("discovery-config/client/keepalive-timeout");
    DISCOVERY_INSECURE_TRANSPORT: bool = flag("discovery-insecure-transport", "true", Clustering, "Speak to it without TLS.").file("discovery-config/client/secure/insecure-transport");
    DISCOVERY_INSECURE_SKIP_TLS_VERIFY: bool = flag("discovery-insecure-skip-tls-verify", "false", Clustering, "Trust it whatever its certificate.").file("discovery-config/client/secure/insecure-skip-tls-verify");
    DISCOVERY_CERT: String = flag("discovery-cert", "", Clustering, "Certificate to show it.").file("discovery-config/client/secure/cert");
    DISCOVERY_KEY: String = flag("discovery-key", "", Clustering, "Key of --discovery-cert.").file("discovery-config/client/secure/key");
    DISCOVERY_CACERT: String = flag("discovery-cacert", "", Clustering, "Its certificate authorities.").file("discovery-config/client/secure/cacert");
    DISCOVERY_USER: String = flag("discovery-user", "", Clustering, "User there, as name or name:password.").file("discovery-config/client/auth/username");
    DISCOVERY_PASSWORD: String = flag("discovery-password", "", Clustering, "Password of --discovery-user.").file("discovery-config/client/auth/password");
    DISCOVERY_FALLBACK: String = flag("discovery-fallback", "exit", Clustering, "What to do when discovery fails.").one_of(&["exit", "proxy"]).file("");
    STRICT_RECONFIG_CHECK: bool = flag("strict-reconfig-check", "true", Clustering, "Refuse changes of membership that would lose the quorum.");
    PRE_VOTE: bool = flag("pre-vote", "true", Clustering, "Ask before standing for election.");
    MAX_LEARNERS: i64 = flag("max-learners", "1", Clustering, "Most learners at a time.");
    _: Duration = flag("raft-read-timeout", "5s", Clustering, "Time to wait for a peer's bytes.").no_counterpart("pings watch over the connections between members").file("");
    _: Duration = flag("raft-write-timeout", "5s", Clustering, "Time to wait until a peer takes bytes.").no_counterpart("pings watch over the connections between members").file("");
    SNAPSHOT_CATCHUP_ENTRIES: u64 = flag("snapshot-catchup-entries", "5000", Clustering, "Entries kept for slow followers when the log is shortened.");
    CORRUPT_CHECK_TIME: Duration = flag("corrupt-check-time", "0s", Clustering, "Time between two comparisons of the members' data (0: never).");
    COMPACT_HASH_CHECK_TIME: Duration = flag("compact-hash-check-time", "1m", Clustering, "Time between two comparisons of the hashes of compactions.").later("hashes of compactions are not compared; see --corrupt-check-time");
    _: Duration = flag("downgrade-check-time", "5s", Clustering, "Time between two looks for a downgrade.").no_counterpart("a downgrade lasts until it is cancelled");
    AUTO_COMPACTION_MODE: String = flag("auto-compaction-mode", "periodic", Clustering, "What --auto-compaction-retention counts: time or revisions.");
    AUTO_COMPACTION_RETENTION: String = flag("auto-compaction-retention", "0", Clustering, "History to keep: a duration, a number of hours, or a number of revisions (0: everything).");
    _: String = flag("v2-deprecation", "write-only-drop-data", Clustering, "Phase of the end of etcd's v2 store.").one_of(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]).no_counterpart("there never was a v2 store here");

    // Security
    CERT_FILE: String = flag("cert-file", "", Security, "Certificate of the client port.").file("client-transport-security/cert-file");
    KEY_FILE: String = flag("key-file", "", Security, "Key of --cert-file.").file("client-transport-security/key-file");
    _: String = flag("client-cert-file", "", Security, "Certificate etcd uses to dial its own port.").no_counterpart("the gateway needs no connection to its own server").file("client-transport-security/client-cert-file");
    _: String = flag("client-key-file", "", Security, "Key of --client-cert-file.").no_counterpart("the gateway needs no connection to its own server").file("client-transport-security/client-key-file");
    CLIENT_CERT_AUTH: bool = flag("client-cert-auth", "false", Security, "Demand certificates from clients.").file("client-transport-security/client-cert-auth");
    CLIENT_CRL_FILE: String = flag("client-crl-file", "", Security, "Revoked certificates of clients, in DER or PEM.").file("");
    CLIENT_CERT_ALLOWED_HOSTNAME: Vec<String> = flag("client-cert-allowed-hostname", "", Security, "Names of which a client's certificate must have one.").file("client-transport-security/allowed-hostname");
    TRUSTED_CA_FILE: String = flag("trusted-ca-file", "", Security, "Certificate authorities of clients; giving it also demands certificates.").file("client-transport-security/trusted-ca-file");
    AUTO_TLS: bool = flag("auto-tls", "false", Security, "Make a certificate for the client port, in <data-dir>/fixtures/client.").file("client-transport-security/auto-tls");
    PEER_CERT_FILE: String = flag("peer-cert-file", "", Security, "Certificate of the peer port.").file("peer-transport-security/cert-file");
    PEER_KEY_FILE: String = flag("peer-key-file", "", Security, "Key of --peer-cert-file.").file("peer-transport-security/key-file");
    PEER_CLIENT_CERT_FILE: String = flag("peer-client-cert-file", "", Security, "Certificate to dial peers with.").file("peer-transport-security/client-cert-file");
    PEER_CLIENT_KEY_FILE: String = flag("peer-client-key-file", "", Security, "Key of --peer-client-cert-file.").file("peer-transport-security/client-key-file");
    PEER_CLIENT_CERT_AUTH: bool = flag("peer-client-cert-auth", "false", Security, "Demand certificates from peers.").file("peer-transport-security/client-cert-auth");
    PEER_TRUSTED_CA_FILE: String = flag("peer-trusted-ca-file", "", Security, "Certificate authorities of peers.").file("peer-transport-security/trusted-ca-file");
    PEER_CERT_ALLOWED_CN: Vec<String> = flag("peer-cert-allowed-cn", "", Security, "Common names of which a peer's certificate must have one.").file("peer-transport-security/allowed-cn");
    PEER_CERT_ALLOWED_HOSTNAME: Vec<String> = flag("peer-cert-allowed-hostname", "", Security, "Names of which a peer's certificate must have one.").file("peer-transport-security/allowed-hostname");
    PEER_AUTO_TLS: bool = flag("peer-auto-tls", "false", Security, "Make a certificate for the peer port, in <data-dir>/fixtures/peer, and trust any peer.").file("peer-transport-security/auto-tls");
    PEER_CRL_FILE: String = flag("peer-crl-file", "", Security, "Revoked certificates of peers, in DER or PEM.").file("");
    PEER_SKIP_CLIENT_SAN_VERIFICATION: bool = flag("peer-skip-client-san-verification", "false", Security, "Do not compare a peer's address with its certificate.").file("peer-transport-security/skip-client-san-verification");
    SELF_SIGNED_CERT_VALIDITY: u64 = flag("self-signed-cert-validity", "1", Security, "Years a self-made certificate lasts.");
    CIPHER_SUITES: Vec<String> = flag("cipher-suites", "", Security, "Cipher suites of TLS 1.2 to offer.");
    CORS: Vec<String> = flag("cors", "*", Security, "Origins whose pages may use the HTTP side.");
    HOST_WHITELIST: Vec<String> = flag("host-whitelist", "*", Security, "Host names plaintext HTTP requests may ask for.");
    TLS_MIN_VERSION: String = flag("tls-min-version", "TLS1.2", Security, "Lowest version of TLS.");
    TLS_MAX_VERSION: String = flag("tls-max-version", "", Security, "Highest version of TLS.");

    // Auth
    AUTH_TOKEN: String = flag("auth-token", "simple", Auth, "Kind of auth tokens and its options.");
    BCRYPT_COST: u64 = flag("bcrypt-cost", "10", Auth, "Cost of hashing passwords.");
    AUTH_TOKEN_TTL: u64 = flag("auth-token-ttl", "300", Auth, "Seconds a simple token lasts.");

    // Profiling and monitoring
    _: bool = flag("enable-pprof", "false", Monitoring, "Serve /debug/pprof/.").no_counterpart("these are profiles of Go; use perf");
    METRICS: String = flag("metrics", "basic", Monitoring, "How much to measure; extensive adds histograms of gRPC calls.");
    LISTEN_METRICS_URLS: Vec<Url> = flag("listen-metrics-urls", "", Monitoring, "More URLs to serve /metrics and the health checks on.");

    // Logging
    LOGGER: String = flag("logger", "zap", Logging, "Kind of logger; only zap's output format is known.");
    LOG_OUTPUTS: Vec<String> = flag("log-outputs", "default", Logging, "Where to log: stdout, stderr, systemd/journal, default, or files.");
    LOG_LEVEL: String = flag("log-level", "info", Logging, "Lowest level that is logged.");
    LOG_FORMAT: String = flag("log-format", "json", Logging, "Format of log lines.");
    ENABLE_LOG_ROTATION: bool = flag("enable-log-rotation", "false", Logging, "Begin a new log file from time to time.");
    LOG_ROTATION_CONFIG_JSON: String = flag("log-rotation-config-json", r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#, Logging, "When to begin a new log file.");
    WARNING_APPLY_DURATION: Duration = flag("warning-apply-duration", "100ms", Logging, "Time after which applying a command is slow.");
    WARNING_UNARY_REQUEST_DURATION: Duration = flag("warning-unary-request-duration", "300ms", Logging, "Time after which a call is slow.");

    // Distributed tracing
    ENABLE_DISTRIBUTED_TRACING: bool = flag("enable-distributed-tracing", "false", Tracing, "Export traces of calls by OpenTelemetry (OTLP over gRPC).");
    DISTRIBUTED_TRACING_ADDRESS: String = flag("distributed-tracing-address", "localhost:4317", Tracing, "Collector of traces.");
    DISTRIBUTED_TRACING_SERVICE_NAME: String = flag("distributed-tracing-service-name", "etcd", Tracing, "Service name in traces.");
    DISTRIBUTED_TRACING_INSTANCE_ID: String = flag("distributed-tracing-instance-id", "", Tracing, "Instance id in traces.");
    DISTRIBUTED_TRACING_SAMPLING_RATE: i64 = flag("distributed-tracing-sampling-rate", "0", Tracing, "Calls traced out of a million whose clients do not say whether they are.");

    // Features
    CONFIG_FILE: String = flag("config-file", "", Features, "File with all options; other flags and variables are then ignored.").file("");
    ENABLE_GRPC_GATEWAY: bool = flag("enable-grpc-gateway", "true", Features, "Serve the JSON gateway under /v3/.");
    FEATURE_GATES: String = flag("feature-gates", "", Features, "Features to switch, as Name=true,...");
    WATCH_PROGRESS_NOTIFY_INTERVAL: Duration = flag("watch-progress-notify-interval", "0s", Features, "Time between two progress notifications (0: 10m).");
    _: i64 = flag("compaction-batch-limit", "0", Features, "Revisions a compaction drops at a time.").no_counterpart(NO_PAUSES);
    _: Duration = flag("compaction-sleep-interval", "0s", Features, "Pause between two batches of a compaction.").no_counterpart(NO_PAUSES);
    _: u64 = flag("bootstrap-defrag-threshold-megabytes", "0", Features, "Megabytes to gain that make the start defragment.").no_counterpart("the store gives space back by itself");
    VERSION: bool = flag("version", "false", Features, "Print the version and exit.").file("");
    HELP: bool = flag("help", "false", Features, "Print this text and exit.").file("");

    // Unsafe
    FORCE_NEW_CLUSTER: bool = flag("force-new-cluster", "false", Unsafe, "Make a cluster of one from this member's data.");
    UNSAFE_NO_FSYNC: bool = flag("unsafe-no-fsync", "false", Unsafe, "Do not sync the log. Loses acknowledged writes when the machine stops.");

    // Only in stele
    STELE_CACHE_BYTES: u64 = flag("stele-cache-bytes", "134217728", Stele, "Memory for the store's blocks and write buffers, in bytes. Recent events and keys take up to 60 % of it beside; what connections need comes on top.");
    STELE_MAX_INFLIGHT_BYTES: u64 = flag("stele-max-inflight-bytes", "1073741824", Stele, "Memory for large answers until their clients have taken them, in bytes. Reads that find no room in time are refused.");
    STELE_MEMORY_BYTES: u64 = flag("stele-memory-bytes", "0", Stele, "Total memory, in bytes. Sets the cache to an eighth and large responses to a quarter of it, unless their own flags are given (0: the cgroup's limit lowers their defaults).");
    STELE_DISK_RESERVE_BYTES: i64 = flag("stele-disk-reserve-bytes", "0", Stele, "Disk space that the store must leave unused, in bytes (0: a sole voter refuses writes when 64 MiB are left; negative: ignore the disk).");
    STELE_COMPACT_WHEN_FULL: String = flag("stele-compact-when-full", "auto", Stele, "Whether a nearly full member compacts history: always, never, or auto (only if a caller who may compact deletes 5 % of the quota during a NOSPACE alarm).");
    STELE_LARGE_VALUE_BYTES: u64 = flag("stele-large-value-bytes", "1024", Stele, "Values of at least this size are stored once, separately from their key and history.");
    STELE_KEEP_ETCD_FILES: bool = flag("stele-keep-etcd-files", "true", Stele, "When importing etcd's data directory, keep its files in member.before-stele.");
    STELE_ALLOW_OLD_ETCD: bool = flag("stele-allow-old-etcd", "false", Stele, "Enter a cluster with an early patch release of etcd 3.5 to 3.7, and let such a release enter. Such a peer applies some writes differently, so they can get lost.");
    STELE_CLIENT_CERT_ALLOWED_CN: Vec<String> = flag("stele-client-cert-allowed-cn", "", Stele, "Common names of which a client's certificate must have one. etcd has this option only in its configuration file.").file("client-transport-security/allowed-cn");
    STELE_CONSOLE: String = flag("stele-console", "off", Stele, "Serve the web console under /console/: off, read or write.");
    STELE_AUDIT_LOG: String = flag("stele-audit-log", "", Stele, "File to log calls in, as lines of JSON: who asked for which keys, and the outcome. Full files are put aside as --log-rotation-config-json says.");
    STELE_AUDIT_LOG_CLASSES: Vec<String> = flag("stele-audit-log-classes", "write,auth,admin", Stele, "Which calls to log there, of: read, write, auth (users, roles, logins), admin (members, maintenance).");
    STELE_AUDIT_LOG_PREFIXES: Vec<String> = flag("stele-audit-log-prefixes", "", Stele, "Log calls on keys only if a key has one of these prefixes.");

    // Flags that etcd removed in 3.7 or earlier
    _: String = flag("discovery", "", Old, "").refused(DISCOVERY_GONE);
    _: String = flag("discovery-proxy", "", Old, "").no_counterpart(DISCOVERY_GONE);
    _: u64 = renamed("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes");
    _: Duration = renamed("experimental-compact-hash-check-time", "compact-hash-check-time");
    _: i64 = renamed("experimental-compaction-batch-limit", "compaction-batch-limit");
    _: Duration = renamed("experimental-compaction-sleep-interval", "compaction-sleep-interval");
    _: Duration = renamed("experimental-corrupt-check-time", "corrupt-check-time");
    _: String = renamed("experimental-distributed-tracing-address", "distributed-tracing-address");
    _: String = renamed("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id");
    _: i64 = renamed("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate");
    _: String = renamed("experimental-distributed-tracing-service-name", "distributed-tracing-service-name");
    _: Duration = renamed("experimental-downgrade-check-time", "downgrade-check-time");
    _: bool = renamed("experimental-enable-distributed-tracing", "enable-distributed-tracing");
    _: bool = renamed("experimental-memory-mlock", "memory-mlock");
    _: bool = renamed("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification");
    _: u64 = renamed("experimental-snapshot-catchup-entries", "snapshot-catchup-entries").file("experimental-snapshot-catch-up-entries");
    _: Duration = renamed("experimental-warning-apply-duration", "warning-apply-duration");
    _: Duration = renamed("experimental-warning-unary-request-duration", "warning-unary-request-duration");
    _: Duration = renamed("experimental-watch-progress-notify-interval", "watch-progress-notify-interval");
    _: bool = gate("experimental-compact-hash-check-enabled", "CompactHashCheck");
    _: bool = gate("experimental-enable-lease-checkpoint", "LeaseCheckpoint");
    _: bool = gate("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist");
    _: bool = gate("experimental-initial-corrupt-check", "InitialCorruptCheck");
    _: bool = gate("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag");
    _: bool = gate("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer");
    _: bool = dropped("cluster-active-size");
    _: bool = dropped("cluster-remove-delay");
    _: bool = dropped("cluster-sync-interval");
    _: bool = dropped("config");
    _: bool = dropped("force");
    _: bool = dropped("max-result-buffer");
    _: bool = dropped("max-retry-attempts");
    _: bool = dropped("peer-heartbeat-interval");
    _: bool = dropped("peer-election-timeout");
    _: bool = dropped("retry-interval");
    _: bool = dropped("snapshot");
    _: bool = dropped("v");
    _: bool = dropped("vv");
    _: bool = flag("enable-v2", "false", Old, "").support(Support::Dropped);
    _: String = flag("proxy", "off", Old, "").support(Support::Dropped);
    _: bool = flag("debug", "false", Old, "").support(Support::Dropped);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_names_and_defaults_of_etcd() {
        let lines = include_str!("../../tests/data/flags.tsv").lines();
        let rows = lines.skip_while(|line| !line.starts_with("flag\t")).skip(1);
        let ours = FLAGS.iter().filter(|flag| flag.group != Stele);
        assert_eq!(ours.count(), rows.clone().count());
        for row in rows {
            let cells: Vec<&str> = row.split('\t').collect();
            let (name, default) = (cells[0].strip_prefix("--").unwrap(), cells[4]);
            let flag = find(name).unwrap_or_else(|| panic!("--{name} is missing"));
            assert!(["(none)", &variable(name)].contains(&cells[1]), "{row}");
            assert_eq!(flag.file_key, file_key(name, cells[2]), "{row}");
            // Skip the defaults that are empty or depend on other options.
            if default.contains(['(', '$']) || default.starts_with("as the") || default == "-" {
                continue;
            }
            if flag.kind == FlagKind::Duration {
                let parse = |text| flag.kind.parse(text);
                assert_eq!(parse(flag.default), parse(default), "{row}");
            } else if name != "initial-cluster" {
                assert_eq!(flag.default, default, "{row}");
            }
        }
    }

    /// Converts a cell of flags.tsv to the format of `Flag::file_key`. The cell has nested keys as
    /// `a: {b: {c}}` and remarks in parentheses. An empty cell means that the key is the flag's
    /// name.
    fn file_key(name: &str, cell: &str) -> String {
        match cell.split(" (").next().unwrap() {
            "(not in file)" => String::new(),
            "" => name.to_owned(),
            keys => keys.replace(": {", "/").replace('}', ""),
        }
    }

    #[test]
    fn rows_are_consistent() {
        let mut names = std::collections::HashSet::new();
        for flag @ Flag { name, kind, .. } in FLAGS {
            assert!(names.insert(name), "{name} has two rows");
            if flag.support == Support::Dropped || !flag.default.is_empty() {
                kind.parse(flag.default).expect(name);
            }
            match flag.support {
                Support::RenamedTo(new) => assert_eq!(find(new).unwrap().kind, *kind, "{name}"),
                Support::Gate(_) => _ = crate::config::tests::config(&format!("--{name}")),
                _ => assert!(flag.group == Old || !flag.help.is_empty(), "{name}"),
            }
        }
    }
}
