//! The table of flags, in the order of `--help`.
//!
//! A row is `KEY: Type = flag("name", "default")`, and the `///` comment above it is the flag's
//! help text. Code reads the value with `values.get(flags::KEY)`. A row that no code reads is named
//! `_`. The flag's name is also its key in a configuration file, unless `.file(..)` gives another.

use std::time::Duration;

use super::{dropped, flag, gate, renamed};
use crate::config::features::FeatureGate;
use crate::net::Url;

// Why several options have no effect.
const NO_BBOLT: &str = "stele uses RocksDB, not bbolt";
const OWN_BATCHES: &str = "stele sizes and paces these batches itself";
const NO_PEER_TIMEOUTS: &str = "keep-alive pings detect broken peer connections";
const NO_GATEWAY_DIAL: &str = "the gateway does not connect to its own server";
const NO_V2_DISCOVERY: &str = "v2 discovery was removed, as in etcd 3.7; use --discovery-endpoints";

flags! {
    Member {
        /// Name of this member, as used in --initial-cluster.
        NAME: String = flag("name", "default");
        /// Data directory (default: ${name}.etcd, or ${name}.stele if only that has data). A data
        /// directory written by etcd is imported in place.
        DATA_DIR: String = flag("data-dir", "");
        /// Separate directory for the write-ahead log (default: inside the data directory).
        WAL_DIR: String = flag("wal-dir", "");
        /// Number of applied entries after which the raft log is trimmed (0 or 10000: 32768).
        SNAPSHOT_COUNT: u64 = flag("snapshot-count", "10000");
        /// Interval between the leader's heartbeats, in milliseconds.
        HEARTBEAT_INTERVAL: u64 = flag("heartbeat-interval", "100").milliseconds();
        /// Time without a heartbeat after which a follower starts an election, in milliseconds.
        /// Must be at least 5 times --heartbeat-interval.
        ELECTION_TIMEOUT: u64 = flag("election-timeout", "1000").milliseconds();
        /// Shorten the first election timeout after startup, so that a leader is elected sooner.
        INITIAL_ELECTION_TICK_ADVANCE: bool = flag("initial-election-tick-advance", "true");
        /// Comma-separated URLs to listen on for peers.
        LISTEN_PEER_URLS: Vec<Url> = flag("listen-peer-urls", "http://localhost:2380");
        /// Comma-separated URLs to listen on for gRPC and HTTP clients.
        LISTEN_CLIENT_URLS: Vec<Url> = flag("listen-client-urls", "http://localhost:2379");
        /// Comma-separated URLs to listen on for HTTP clients. If set, --listen-client-urls serves
        /// only gRPC.
        LISTEN_CLIENT_HTTP_URLS: Vec<Url> = flag("listen-client-http-urls", "");
        /// Number of snapshot files to keep.
        _: u64 = flag("max-snapshots", "5")
            .no_counterpart("stele keeps no snapshot files");
        /// Number of WAL files to keep.
        _: u64 = flag("max-wals", "5")
            .no_counterpart("WAL files are deleted once they are no longer needed");
        /// Space quota, in bytes. Above it, writes fail and a NOSPACE alarm is raised (0: 2 GiB;
        /// negative: no limit).
        QUOTA_BACKEND_BYTES: i64 = flag("quota-backend-bytes", "0").size();
        /// Type of bbolt's free list.
        _: String = flag("backend-bbolt-freelist-type", "map").no_counterpart(NO_BBOLT);
        /// Maximum time between two commits of bbolt.
        _: Duration = flag("backend-batch-interval", "0s").no_counterpart(NO_BBOLT);
        /// Maximum number of operations in one commit of bbolt.
        _: i64 = flag("backend-batch-limit", "0").no_counterpart(NO_BBOLT);
        /// Maximum number of operations in a transaction.
        MAX_TXN_OPS: u64 = flag("max-txn-ops", "128");
        /// Maximum size of a write request, in bytes.
        MAX_REQUEST_BYTES: u64 = flag("max-request-bytes", "1572864").size();
        /// Maximum number of concurrent HTTP/2 streams per client connection.
        MAX_CONCURRENT_STREAMS: u32 = flag("max-concurrent-streams", "4294967295");
        /// Minimum interval between a client's keep-alive pings. A client that pings more often may
        /// be disconnected.
        GRPC_KEEPALIVE_MIN_TIME: Duration = flag("grpc-keepalive-min-time", "5s");
        /// Idle time after which the server sends a keep-alive ping to a client (0: never).
        GRPC_KEEPALIVE_INTERVAL: Duration = flag("grpc-keepalive-interval", "2h");
        /// Timeout of a keep-alive ping to a client, after which the connection is closed.
        GRPC_KEEPALIVE_TIMEOUT: Duration = flag("grpc-keepalive-timeout", "20s");
        /// Set SO_REUSEPORT on listening sockets.
        SOCKET_REUSE_PORT: bool = flag("socket-reuse-port", "false")
            .file("socket-options/reuse-port");
        /// Set SO_REUSEADDR on listening sockets. stele always sets it, even without this flag.
        _: bool = flag("socket-reuse-address", "false")
            .file("socket-options/reuse-address");
        /// Lock the database in memory (mlock), so that it is not swapped out.
        _: bool = flag("memory-mlock", "false")
            .no_counterpart("the store is not memory-mapped");
    }

    Clustering {
        /// Comma-separated URLs at which the other members reach this member.
        INITIAL_ADVERTISE_PEER_URLS: Vec<Url> =
            flag("initial-advertise-peer-urls", "http://localhost:2380");
        /// All members of the cluster at this member's first start, as name=peer-url,... (default:
        /// ${name}=${initial-advertise-peer-urls}).
        INITIAL_CLUSTER: String = flag("initial-cluster", "");
        /// Whether the first start bootstraps a cluster (new) or joins one (existing). With
        /// auto, a member without usable data asks the others, and replaces its former self.
        INITIAL_CLUSTER_STATE: String = flag("initial-cluster-state", "new")
            .one_of(&["new", "existing", "auto"]);
        /// Token from which a new cluster derives its cluster ID and member IDs. Give each cluster
        /// its own.
        INITIAL_CLUSTER_TOKEN: String = flag("initial-cluster-token", "etcd-cluster");
        /// Comma-separated URLs at which clients reach this member, as shown in the member list.
        ADVERTISE_CLIENT_URLS: Vec<Url> = flag("advertise-client-urls", "http://localhost:2379");
        /// DNS domain whose SRV records list the initial members.
        DISCOVERY_SRV: String = flag("discovery-srv", "");
        /// Suffix of the SRV names to look up: _etcd-server-ssl-<suffix>._tcp and
        /// _etcd-server-<suffix>._tcp.
        DISCOVERY_SRV_NAME: String = flag("discovery-srv-name", "");
        /// Comma-separated endpoints of the discovery service, an etcd cluster through which the
        /// initial members find each other.
        DISCOVERY_ENDPOINTS: Vec<String> = flag("discovery-endpoints", "")
            .file("discovery-config/client/endpoints");
        /// Token that identifies the new cluster in the discovery service.
        DISCOVERY_TOKEN: String = flag("discovery-token", "")
            .file("discovery-config/token");
        /// Timeout for connecting to the discovery service.
        DISCOVERY_DIAL_TIMEOUT: Duration = flag("discovery-dial-timeout", "2s")
            .file("discovery-config/client/dial-timeout");
        /// Timeout of a request to the discovery service.
        DISCOVERY_REQUEST_TIMEOUT: Duration = flag("discovery-request-timeout", "5s")
            .file("discovery-config/client/request-timeout");
        /// Interval between keep-alive pings to the discovery service.
        DISCOVERY_KEEPALIVE_TIME: Duration = flag("discovery-keepalive-time", "2s")
            .file("discovery-config/client/keepalive-time");
        /// Timeout of a keep-alive ping to the discovery service.
        DISCOVERY_KEEPALIVE_TIMEOUT: Duration = flag("discovery-keepalive-timeout", "6s")
            .file("discovery-config/client/keepalive-timeout");
        /// Connect to the discovery service without TLS, unless another discovery flag asks for
        /// TLS.
        DISCOVERY_INSECURE_TRANSPORT: bool = flag("discovery-insecure-transport", "true")
            .file("discovery-config/client/secure/insecure-transport");
        /// Do not verify the discovery service's TLS certificate.
        DISCOVERY_INSECURE_SKIP_TLS_VERIFY: bool =
            flag("discovery-insecure-skip-tls-verify", "false")
                .file("discovery-config/client/secure/insecure-skip-tls-verify");
        /// TLS client certificate file for the discovery service.
        DISCOVERY_CERT: String = flag("discovery-cert", "")
            .file("discovery-config/client/secure/cert");
        /// Private key file of --discovery-cert.
        DISCOVERY_KEY: String = flag("discovery-key", "")
            .file("discovery-config/client/secure/key");
        /// CA file for verifying the discovery service's TLS certificate (default: the system's CAs).
        DISCOVERY_CACERT: String = flag("discovery-cacert", "")
            .file("discovery-config/client/secure/cacert");
        /// User name for the discovery service, or name:password.
        DISCOVERY_USER: String = flag("discovery-user", "")
            .file("discovery-config/client/auth/username")
            .secret();
        /// Password of --discovery-user.
        DISCOVERY_PASSWORD: String = flag("discovery-password", "")
            .file("discovery-config/client/auth/password")
            .secret();
        /// What to do if discovery fails. Only exit is supported.
        DISCOVERY_FALLBACK: String = flag("discovery-fallback", "exit")
            .one_of(&["exit", "proxy"])
            .not_in_file();
        /// Refuse a membership change after which the cluster would have no quorum.
        STRICT_RECONFIG_CHECK: bool = flag("strict-reconfig-check", "true");
        /// Enable raft's pre-vote phase, which keeps a member that reconnects from forcing an
        /// election.
        PRE_VOTE: bool = flag("pre-vote", "true");
        /// Maximum number of learners in the cluster.
        MAX_LEARNERS: i64 = flag("max-learners", "1");
        /// Read timeout of peer connections.
        _: Duration = flag("raft-read-timeout", "5s")
            .no_counterpart(NO_PEER_TIMEOUTS)
            .not_in_file();
        /// Write timeout of peer connections.
        _: Duration = flag("raft-write-timeout", "5s")
            .no_counterpart(NO_PEER_TIMEOUTS)
            .not_in_file();
        /// Number of entries that stay when the raft log is trimmed, so that a slow follower can
        /// catch up without a snapshot (5000: all entries since the previous flush).
        SNAPSHOT_CATCHUP_ENTRIES: u64 = flag("snapshot-catchup-entries", "5000");
        /// Interval between corruption checks, in which the leader compares the members' hashes and
        /// raises the CORRUPT alarm for a difference (0: never).
        CORRUPT_CHECK_TIME: Duration = flag("corrupt-check-time", "0s");
        /// Interval between comparisons of the members' compaction hashes.
        COMPACT_HASH_CHECK_TIME: Duration = flag("compact-hash-check-time", "1m")
            .later("compaction hashes are not compared; use --corrupt-check-time");
        /// Interval between checks whether a downgrade has finished.
        _: Duration = flag("downgrade-check-time", "5s")
            .no_counterpart("a downgrade lasts until it is cancelled");
        /// Whether --auto-compaction-retention is a time (periodic) or a number of revisions
        /// (revision).
        AUTO_COMPACTION_MODE: String = flag("auto-compaction-mode", "periodic");
        /// History that automatic compaction keeps: a duration or a number of hours in periodic
        /// mode, a number of revisions in revision mode (0: no automatic compaction).
        AUTO_COMPACTION_RETENTION: String = flag("auto-compaction-retention", "0");
        /// Deprecation stage of etcd's v2 store.
        _: String = flag("v2-deprecation", "write-only-drop-data")
            .one_of(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"])
            .no_counterpart("stele has no v2 store");
    }

    Security {
        /// TLS server certificate file for the client URLs.
        CERT_FILE: String = flag("cert-file", "")
            .file("client-transport-security/cert-file");
        /// Private key file of --cert-file.
        KEY_FILE: String = flag("key-file", "")
            .file("client-transport-security/key-file");
        /// TLS client certificate file with which etcd connects to its own client URLs.
        _: String = flag("client-cert-file", "")
            .file("client-transport-security/client-cert-file")
            .no_counterpart(NO_GATEWAY_DIAL);
        /// Private key file of --client-cert-file.
        _: String = flag("client-key-file", "")
            .file("client-transport-security/client-key-file")
            .no_counterpart(NO_GATEWAY_DIAL);
        /// Require TLS client certificates (mutual TLS), and use their common name (CN) as the user
        /// name. Needs --trusted-ca-file.
        CLIENT_CERT_AUTH: bool = flag("client-cert-auth", "false")
            .file("client-transport-security/client-cert-auth");
        /// Certificate revocation list (CRL) file for client certificates, in DER or PEM.
        CLIENT_CRL_FILE: String = flag("client-crl-file", "").not_in_file();
        /// Comma-separated host names. A client certificate must be valid for one of them.
        CLIENT_CERT_ALLOWED_HOSTNAME: Vec<String> = flag("client-cert-allowed-hostname", "")
            .file("client-transport-security/allowed-hostname");
        /// CA file for verifying client certificates. If set, every client needs a certificate.
        TRUSTED_CA_FILE: String = flag("trusted-ca-file", "")
            .file("client-transport-security/trusted-ca-file");
        /// Generate a self-signed certificate for the client URLs, in <data-dir>/fixtures/client.
        AUTO_TLS: bool = flag("auto-tls", "false")
            .file("client-transport-security/auto-tls");
        /// TLS certificate file for the peer URLs, and for connecting to peers.
        PEER_CERT_FILE: String = flag("peer-cert-file", "")
            .file("peer-transport-security/cert-file");
        /// Private key file of --peer-cert-file.
        PEER_KEY_FILE: String = flag("peer-key-file", "")
            .file("peer-transport-security/key-file");
        /// TLS client certificate file for connecting to peers (default: --peer-cert-file).
        PEER_CLIENT_CERT_FILE: String = flag("peer-client-cert-file", "")
            .file("peer-transport-security/client-cert-file");
        /// Private key file of --peer-client-cert-file.
        PEER_CLIENT_KEY_FILE: String = flag("peer-client-key-file", "")
            .file("peer-transport-security/client-key-file");
        /// Require TLS client certificates from peers (mutual TLS). Needs --peer-trusted-ca-file.
        PEER_CLIENT_CERT_AUTH: bool = flag("peer-client-cert-auth", "false")
            .file("peer-transport-security/client-cert-auth");
        /// CA file for verifying peer certificates. If set, every peer needs a certificate. If not,
        /// the system's CAs verify the peers that this member dials, and anyone may call it.
        PEER_TRUSTED_CA_FILE: String = flag("peer-trusted-ca-file", "")
            .file("peer-transport-security/trusted-ca-file");
        /// Comma-separated common names (CN). A peer certificate must have one of them.
        PEER_CERT_ALLOWED_CN: Vec<String> = flag("peer-cert-allowed-cn", "")
            .file("peer-transport-security/allowed-cn");
        /// Comma-separated host names. A peer certificate must be valid for one of them.
        PEER_CERT_ALLOWED_HOSTNAME: Vec<String> = flag("peer-cert-allowed-hostname", "")
            .file("peer-transport-security/allowed-hostname");
        /// Generate a self-signed certificate for the peer URLs, in <data-dir>/fixtures/peer. Peer
        /// certificates are then not verified.
        PEER_AUTO_TLS: bool = flag("peer-auto-tls", "false")
            .file("peer-transport-security/auto-tls");
        /// Certificate revocation list (CRL) file for peer certificates, in DER or PEM.
        PEER_CRL_FILE: String = flag("peer-crl-file", "").not_in_file();
        /// Do not verify that a connecting peer's IP address matches the subject alternative names
        /// (SAN) of its certificate.
        PEER_SKIP_CLIENT_SAN_VERIFICATION: bool = flag("peer-skip-client-san-verification", "false")
            .file("peer-transport-security/skip-client-san-verification");
        /// Validity of the certificates that --auto-tls and --peer-auto-tls generate, in years.
        SELF_SIGNED_CERT_VALIDITY: u64 = flag("self-signed-cert-validity", "1");
        /// Comma-separated cipher suites to allow with TLS 1.2.
        CIPHER_SUITES: Vec<String> = flag("cipher-suites", "");
        /// Comma-separated origins of the web pages that may call, such as `https://example.com`.
        /// By default, those on loopback may. The entry loopback allows them too, and the entry *
        /// allows all pages. Only a named origin may use a client certificate.
        CORS: Vec<String> = flag("cors", "");
        /// Comma-separated values that the Host header of an HTTP request without TLS may have.
        HOST_WHITELIST: Vec<String> = flag("host-whitelist", "*");
        /// Minimum TLS version: TLS1.2 or TLS1.3.
        TLS_MIN_VERSION: String = flag("tls-min-version", "TLS1.2");
        /// Maximum TLS version: TLS1.2 or TLS1.3 (default: TLS1.3).
        TLS_MAX_VERSION: String = flag("tls-max-version", "");
    }

    Auth {
        /// Type of auth tokens: simple, or jwt,sign-method=...,pub-key=...,priv-key=...,ttl=...
        AUTH_TOKEN: String = flag("auth-token", "simple");
        /// bcrypt cost for hashing passwords, from 4 to 31. Each step doubles the time of a login.
        BCRYPT_COST: u64 = flag("bcrypt-cost", "10");
        /// Time after which an unused simple token expires, in seconds.
        AUTH_TOKEN_TTL: u64 = flag("auth-token-ttl", "300");
    }

    Monitoring {
        /// Serve Go's profiler under /debug/pprof/.
        _: bool = flag("enable-pprof", "false")
            .no_counterpart("stele is not a Go program; use perf");
        /// Detail of the Prometheus metrics: basic, or extensive, which adds latency histograms of
        /// gRPC calls.
        METRICS: String = flag("metrics", "basic");
        /// Comma-separated extra URLs that serve only /metrics and the health checks.
        LISTEN_METRICS_URLS: Vec<Url> = flag("listen-metrics-urls", "");
    }

    Logging {
        /// Name of the logger. Only zap is supported.
        LOGGER: String = flag("logger", "zap");
        /// Comma-separated log destinations: stdout, stderr, systemd/journal, default, or file
        /// paths.
        LOG_OUTPUTS: Vec<String> = flag("log-outputs", "default");
        /// Minimum log level: debug, info, warn, error, panic or fatal.
        LOG_LEVEL: String = flag("log-level", "info");
        /// Log format: json or console.
        LOG_FORMAT: String = flag("log-format", "json");
        /// Rotate the log file. --log-outputs must name exactly one file.
        ENABLE_LOG_ROTATION: bool = flag("enable-log-rotation", "false");
        /// Log rotation settings, as JSON: maxsize in megabytes, maxage in days (0: no limit),
        /// maxbackups as a number of files (0: no limit), and compress for gzip.
        LOG_ROTATION_CONFIG_JSON: String = flag(
            "log-rotation-config-json",
            concat!(
                r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "#,
                r#""localtime": false, "compress": false}"#,
            ),
        );
        /// Log a warning if applying a request takes longer than this.
        WARNING_APPLY_DURATION: Duration = flag("warning-apply-duration", "100ms");
        /// Log a warning if a unary gRPC request takes longer than this.
        WARNING_UNARY_REQUEST_DURATION: Duration = flag("warning-unary-request-duration", "300ms");
    }

    Tracing {
        /// Export OpenTelemetry traces of calls (OTLP over gRPC).
        ENABLE_DISTRIBUTED_TRACING: bool = flag("enable-distributed-tracing", "false");
        /// Address of the OpenTelemetry collector, as host:port.
        DISTRIBUTED_TRACING_ADDRESS: String = flag("distributed-tracing-address", "localhost:4317");
        /// Service name that traces carry.
        DISTRIBUTED_TRACING_SERVICE_NAME: String = flag("distributed-tracing-service-name", "etcd");
        /// Service instance ID that traces carry, to tell the members apart.
        DISTRIBUTED_TRACING_INSTANCE_ID: String = flag("distributed-tracing-instance-id", "");
        /// Sampled calls per million. A client's own sampling decision takes precedence.
        DISTRIBUTED_TRACING_SAMPLING_RATE: i64 = flag("distributed-tracing-sampling-rate", "0");
    }

    Features {
        /// Configuration file in YAML or JSON. If set, all other flags and environment variables
        /// are ignored.
        CONFIG_FILE: String = flag("config-file", "").not_in_file();
        /// Serve the gRPC gateway, the JSON API under /v3/.
        ENABLE_GRPC_GATEWAY: bool = flag("enable-grpc-gateway", "true");
        /// Feature gates to turn on or off, as Name=true,Name=false,...
        FEATURE_GATES: String = flag("feature-gates", "");
        /// Interval between progress notifications to watchers that ask for them (0: 10m).
        WATCH_PROGRESS_NOTIFY_INTERVAL: Duration = flag("watch-progress-notify-interval", "0s");
        /// Number of revisions in one batch of a compaction.
        _: i64 = flag("compaction-batch-limit", "0").no_counterpart(OWN_BATCHES);
        /// Pause between two batches of a compaction.
        _: Duration = flag("compaction-sleep-interval", "0s").no_counterpart(OWN_BATCHES);
        /// Defragment at startup if that frees this many megabytes.
        _: u64 = flag("bootstrap-defrag-threshold-megabytes", "0")
            .no_counterpart("the store frees disk space automatically");
        /// Print the version and exit.
        VERSION: bool = flag("version", "false").not_in_file();
        /// Print this help and exit.
        HELP: bool = flag("help", "false").not_in_file();
    }

    Unsafe {
        /// Keep this member's data, but remove all other members from its cluster. For disaster
        /// recovery after the quorum is lost, or for a sole member whose log has lost writes.
        FORCE_NEW_CLUSTER: bool = flag("force-new-cluster", "false");
        /// Do not fsync the write-ahead log. A power failure or kernel crash then loses
        /// acknowledged writes.
        UNSAFE_NO_FSYNC: bool = flag("unsafe-no-fsync", "false");
    }

    Stele {
        /// Memory for the block cache and the write buffers, in bytes. The caches of recent keys,
        /// large values and events can take as much again.
        STELE_CACHE_BYTES: u64 = flag("stele-cache-bytes", "134217728").size();
        /// Memory for large responses that clients have not read yet, in bytes. When it is used up,
        /// large reads wait, and fail after the request timeout.
        STELE_MAX_INFLIGHT_BYTES: u64 = flag("stele-max-inflight-bytes", "1073741824").size();
        /// Total memory, in bytes. Sets --stele-cache-bytes to an eighth of it and
        /// --stele-max-inflight-bytes to a quarter, unless they are given (0: the cgroup's memory
        /// limit may lower their defaults).
        STELE_MEMORY_BYTES: u64 = flag("stele-memory-bytes", "0").size();
        /// Disk space that the store must leave free, in bytes (0: writes are refused when no
        /// majority has room; negative: do not check the disk, and allocate no space ahead).
        STELE_DISK_RESERVE_BYTES: i64 = flag("stele-disk-reserve-bytes", "0").size();
        /// Whether a nearly full member drops the older half of the history of all keys: never or
        /// always.
        STELE_COMPACT_WHEN_FULL: String = flag("stele-compact-when-full", "never");
        /// Size from which a value is stored once, separately from its key and history, in bytes.
        STELE_LARGE_VALUE_BYTES: u64 = flag("stele-large-value-bytes", "1024").size();
        /// After importing etcd's data directory, keep etcd's files in member.before-stele.
        STELE_KEEP_ETCD_FILES: bool = flag("stele-keep-etcd-files", "true");
        /// Time in which the member checks all its files and keys once, and the members compare their
        /// hashes once. A member that is found wrong stops serving and is repaired (0: never).
        STELE_SCRUB_PERIOD: Duration = flag("stele-scrub-period", "24h");
        /// How often within 24 hours the member may replace damaged data by a peer's (0: never).
        STELE_MAX_REPAIRS: u64 = flag("stele-max-repairs", "3");
        /// Comma-separated common names (CN). A client certificate must have one of them. etcd has
        /// this option only in its configuration file.
        STELE_CLIENT_CERT_ALLOWED_CN: Vec<String> = flag("stele-client-cert-allowed-cn", "")
            .file("client-transport-security/allowed-cn");
        /// Apply an entry once a majority has synced it, without waiting for this member's own
        /// disk. Clients then rarely wait for one slow disk.
        STELE_APPLY_BEFORE_SYNC: bool = flag("stele-apply-before-sync", "true");
        /// Send progress to watchers with progress_notify before they ask: while their stream
        /// keeps requesting progress, after a compaction, and at a stop. Kubernetes' consistent
        /// reads then do not wait.
        STELE_EAGER_PROGRESS: bool = flag("stele-eager-progress", "true");
        /// Comma-separated prefixes of keys on which clients take turns: a compare-and-swap waits
        /// while another client has been losing that key for longer. Set it on every member.
        STELE_TAKE_TURNS: Vec<String> = flag("stele-take-turns", "");
        /// Report NOT_SERVING in gRPC's Health/Check while this member cannot serve, as
        /// Health/Watch always does. No liveness probe may then use that call.
        STELE_REPORT_HEALTH: bool = flag("stele-report-health", "false");
        /// Send clients away also while this member is only behind the others. A client that knows
        /// no other member can lose calls by it.
        STELE_REDIRECT_WHEN_BEHIND: bool = flag("stele-redirect-when-behind", "false");
        /// The HTTP/2 server of the client and metrics ports: own, or tonic for tonic's stack
        /// (hyper and h2), which has fewer limits on clients.
        STELE_HTTP2_SERVER: String = flag("stele-http2-server", "own");
        /// Serve the web console under /console/: off, read (read-only) or write.
        STELE_CONSOLE: String = flag("stele-console", "off");
        /// Write a continuous backup to this place, from which `stele archive restore` restores any
        /// moment: s3://BUCKET/PREFIX, gs://, az:// or file:///DIRECTORY. Set it on every member.
        STELE_ARCHIVE: String = flag("stele-archive", "");
        /// How far back the archive can restore, such as 12h or 30d. A shorter time than before takes
        /// effect after a day.
        STELE_ARCHIVE_RETENTION: String = flag("stele-archive-retention", "7d");
        /// Encrypt the archive with the key in this file, of at least 32 bytes.
        STELE_ARCHIVE_KEY_FILE: String = flag("stele-archive-key-file", "");
        /// Instead of founding an empty cluster, restore the archive's newest state. With several
        /// members, this needs --initial-cluster-state auto.
        STELE_ARCHIVE_RESTORE: bool = flag("stele-archive-restore", "false");
        /// Let --stele-archive-restore restore this line of the archive although another cluster
        /// wrote it. This cluster then owns the archive.
        STELE_ARCHIVE_ADOPT_LINE: String = flag("stele-archive-adopt-line", "");
        /// Audit log file, with one line of JSON per call: the user, the keys and the result. It is
        /// rotated according to --log-rotation-config-json.
        STELE_AUDIT_LOG: String = flag("stele-audit-log", "");
        /// Comma-separated classes of calls that the audit log records: read, write (includes all
        /// transactions), auth (users, roles, logins), admin (members, maintenance, snapshots).
        STELE_AUDIT_LOG_CLASSES: Vec<String> = flag("stele-audit-log-classes", "write,auth,admin");
        /// Comma-separated key prefixes. The audit log records a call on keys only if one of its
        /// keys has such a prefix (default: all keys).
        STELE_AUDIT_LOG_PREFIXES: Vec<String> = flag("stele-audit-log-prefixes", "");
        /// For testing clients: serve `stele fault`, `stele mark` and `stele reset`, which inject
        /// faults and reset keys. Never use it in production.
        STELE_FAULTS: bool = flag("stele-faults", "false");
        /// For testing clients: inject random faults that a real cluster can also have. The value
        /// is the seed, a number. Implies --stele-faults.
        STELE_CHAOS: String = flag("stele-chaos", "");
        /// Limit --stele-chaos to the keys with this prefix.
        STELE_CHAOS_PREFIX: String = flag("stele-chaos-prefix", "");
        /// With --stele-faults, inject these comma-separated faults, as `stele dev --replay` does.
        STELE_FAULT_PLAN: Vec<String> = flag("stele-fault-plan", "");
        /// With --stele-faults, print each call and fault on stdout. This is for `stele dev`, and
        /// the format may change.
        STELE_FAULT_JOURNAL: bool = flag("stele-fault-journal", "false");
        /// Stop when the process that started this server exits, even if it was killed. A test
        /// then leaves no server behind.
        STELE_EXIT_WITH_PARENT: bool = flag("stele-exit-with-parent", "false");
    }

    Old {
        _: String = flag("discovery", "").refused(NO_V2_DISCOVERY);
        _: String = flag("discovery-proxy", "").no_counterpart(NO_V2_DISCOVERY);

        _: u64 = renamed("experimental-bootstrap-defrag-threshold-megabytes");
        _: Duration = renamed("experimental-compact-hash-check-time");
        _: i64 = renamed("experimental-compaction-batch-limit");
        _: Duration = renamed("experimental-compaction-sleep-interval");
        _: Duration = renamed("experimental-corrupt-check-time");
        _: String = renamed("experimental-distributed-tracing-address");
        _: String = renamed("experimental-distributed-tracing-instance-id");
        _: i64 = renamed("experimental-distributed-tracing-sampling-rate");
        _: String = renamed("experimental-distributed-tracing-service-name");
        _: Duration = renamed("experimental-downgrade-check-time");
        _: bool = renamed("experimental-enable-distributed-tracing");
        _: bool = renamed("experimental-memory-mlock");
        _: bool = renamed("experimental-peer-skip-client-san-verification");
        _: u64 = renamed("experimental-snapshot-catchup-entries")
            .file("experimental-snapshot-catch-up-entries");
        _: Duration = renamed("experimental-warning-apply-duration");
        _: Duration = renamed("experimental-warning-unary-request-duration");
        _: Duration = renamed("experimental-watch-progress-notify-interval");

        _: bool = gate("experimental-compact-hash-check-enabled", FeatureGate::CompactHashCheck);
        _: bool = gate("experimental-enable-lease-checkpoint", FeatureGate::LeaseCheckpoint);
        _: bool = gate(
            "experimental-enable-lease-checkpoint-persist",
            FeatureGate::LeaseCheckpointPersist,
        );
        _: bool = gate("experimental-initial-corrupt-check", FeatureGate::InitialCorruptCheck);
        _: bool = gate(
            "experimental-stop-grpc-service-on-defrag",
            FeatureGate::StopGRPCServiceOnDefrag,
        );
        _: bool = gate(
            "experimental-txn-mode-write-with-shared-buffer",
            FeatureGate::TxnModeWriteWithSharedBuffer,
        );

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
        _: bool = flag("enable-v2", "false").obsolete();
        _: String = flag("proxy", "off").obsolete();
        _: bool = flag("debug", "false").obsolete();
    }
}
