//! Tests that parse command lines, environment variables and files into a [`Config`].

use tracing::Level;

use super::*;
use crate::fuzz::fuzz;
use crate::logging::{AuditClass, LogOutput};
use crate::net::Origins;
use crate::net::tls::{SelfMade, Trust};

/// The assignments at the start of a shell command: `ETCD_NAME=a ETCD_LOGGER=zap --flag`.
pub(super) fn variables(line: &str) -> Variables {
    let pairs = line.split_whitespace().map_while(|word| {
        let (name, value) = word.split_once('=').filter(|_| !word.starts_with('-'))?;
        Some((name.to_owned(), value.to_owned()))
    });
    pairs.collect()
}

/// Parses a line of [`variables`] followed by arguments.
fn parse(line: &str) -> Result<Action, ConfigError> {
    let variables = variables(line);
    let args = line.split_whitespace().skip(variables.len());
    read(args.map(str::to_owned), variables)
}

/// The configuration for a line of environment variables followed by arguments.
pub(crate) fn config(line: &str) -> Config {
    match parse(line) {
        Ok(Action::Serve(config)) => *config,
        other => panic!("{line:?} gives {other:?}"),
    }
}

pub(super) fn error(line: &str) -> String {
    parse(line).expect_err(line).to_string()
}

fn joined(urls: &[Url]) -> String {
    Vec::from_iter(urls.iter().map(Url::as_str)).join(",")
}

/// Parses `text` as a configuration file.
fn file(text: &str) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, text).unwrap();
    match parse(&format!("--config-file {path}")) {
        Ok(Action::Serve(config)) => Ok(*config),
        other => Err(other.unwrap_err().to_string().replace(path, "FILE")),
    }
}

#[test]
fn without_options_everything_has_its_default() {
    let config = config("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(joined(&config.listen.client), "http://localhost:2379");
    assert_eq!(config.listen.client_http, []);
    assert_eq!(config.listen.metrics, []);
    assert_eq!(config.advertise_client_urls, config.listen.client);
    let connections = &config.connections;
    assert_eq!(connections.from, "client");
    assert_eq!(connections.max_concurrent_streams, u32::MAX);
    assert_eq!(connections.ping_interval, Some(Duration::from_secs(7200)));
    assert_eq!(connections.ping_timeout, Duration::from_secs(20));
    assert_eq!(connections.min_ping_interval, Duration::from_secs(5));
    assert_eq!(config.tls, None);
    assert_eq!(config.access.origins, Origins::default());
    assert_eq!(config.access.hosts, ["*"]);
    assert!(config.has_gateway);
    assert_eq!(config.heartbeat, Duration::from_millis(100));
    assert_eq!(config.election_timeout, Duration::from_secs(1));
    assert!(!config.unsafe_no_fsync);
    assert_eq!(config.max_request_bytes, 1_572_864);
    assert_eq!(config.max_txn_ops, 128);
    assert_eq!(config.quota_bytes, Some(2_147_483_648));
    assert_eq!(config.auto_compaction, None);
    assert_eq!(config.watch_progress_interval, Duration::from_secs(600));
    assert_eq!(config.slow_apply, Duration::from_millis(100));
    assert_eq!(config.slow_request, Duration::from_millis(300));
    let auth = Auth {
        token: AuthToken::Simple,
        bcrypt_cost: 10,
        token_ttl: Duration::from_secs(300),
        root_password: None,
    };
    assert_eq!(config.auth, auth);
    assert_eq!(config.audit, None);
    assert_eq!(config.initial.discovery, None);
    assert_eq!(config.given, "");
    assert!(!config.has_extensive_metrics);
    assert_eq!(config.log, logging::LogSettings::default());
    assert_eq!(config.notices, [""; 0]);
    assert_eq!(joined(&config.listen.peer), "http://localhost:2380");
    assert_eq!(config.initial.peer_urls, config.listen.peer);
    let cluster = Cluster {
        advances_first_election: true,
        has_pre_vote: true,
        checks_reconfiguration: true,
        max_learners: 1,
        snapshot_entries: 10_000,
        catch_up_entries: 5000,
        checks_corruption_first: false,
        corruption_check_interval: None,
        has_lease_checkpoints: true,
        promotes_learners: false,
        is_forced_new: false,
    };
    assert_eq!(config.cluster, cluster);
}

#[test]
fn a_manifest_of_kubeadm_starts() {
    let args = "--advertise-client-urls=https://10.0.0.1:2379 \
        --cert-file=/etc/kubernetes/pki/etcd/server.crt --client-cert-auth=true \
        --data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true \
        --initial-advertise-peer-urls=https://10.0.0.1:2380 \
        --initial-cluster=cp=https://10.0.0.1:2380 \
        --key-file=/etc/kubernetes/pki/etcd/server.key \
        --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
        --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.1:2380 \
        --name=cp --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt --peer-client-cert-auth=true \
        --peer-key-file=/etc/kubernetes/pki/etcd/peer.key \
        --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt --snapshot-count=10000 \
        --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt \
        --watch-progress-notify-interval=5s";
    let config = config(args);
    let pki = Path::new("/etc/kubernetes/pki/etcd");
    let ca_file = pki.join("ca.crt");
    let sorted = "https://10.0.0.1:2379,https://127.0.0.1:2379";
    assert_eq!(joined(&config.listen.client), sorted);
    assert_eq!(joined(&config.listen.metrics), "http://127.0.0.1:2381");
    assert_eq!(config.watch_progress_interval, Duration::from_secs(5));
    assert_eq!(config.tls.unwrap().client_auth.unwrap().ca_file, ca_file);
    assert!(config.initial.start("cp").is_ok());
    assert!(config.cluster.checks_corruption_first);
    assert_eq!(config.notices, [""; 0]);
    let port = config.peer_tls.listen.unwrap();
    assert_eq!(port.client_auth.unwrap().ca_file, ca_file);
    let dial = config.peer_tls.dial.unwrap();
    assert_eq!(dial.trust, Trust::Authorities(ca_file));
    let pair = dial.key_pair.unwrap();
    assert_eq!(pair.cert_file, pki.join("peer.crt"));
    assert_eq!(pair.key_file, pki.join("peer.key"));
}

#[test]
fn flags_are_written_as_in_go() {
    assert_eq!(config("-name a").name, "a");
    assert_eq!(config("--name a --name=b").name, "b");
    assert_eq!(config("--name=").name, "");
    assert_eq!(config("--name --data-dir").name, "--data-dir");
    assert_eq!(config("--name=a=b").name, "a=b");
    assert!(config("-unsafe-no-fsync").unsafe_no_fsync);
    assert!(!config("--unsafe-no-fsync=F").unsafe_no_fsync);
    assert_eq!(config("--").name, "default");
    assert_eq!(config("--quota-backend-bytes -1").quota_bytes, None);
    assert_eq!(config("--max-txn-ops=0x10").max_txn_ops, 16);
}

#[test]
fn malformed_command_lines_show_the_usage() {
    for (args, text) in [
        (
            "--console",
            "unknown flag: --console; did you mean --stele-console?",
        ),
        ("--nmae a", "unknown flag: --nmae; did you mean --name?"),
        (
            "--DATA_DIR a",
            "unknown flag: --DATA_DIR; did you mean --data-dir?",
        ),
        ("--colour a", "unknown flag: --colour"),
        ("---name a", "not a flag: ---name"),
        ("-=a", "not a flag: -=a"),
        ("--name", "flag needs a value: --name"),
        (
            "--max-txn-ops=many",
            r#"invalid value "many" for flag -max-txn-ops: not an unsigned integer"#,
        ),
        (
            "--pre-vote=maybe",
            r#"invalid value "maybe" for flag -pre-vote: not a boolean (such as true, false, yes, no, 1 or 0)"#,
        ),
        (
            "--initial-cluster-state=old",
            r#"invalid value "old" for flag -initial-cluster-state: invalid value "old", must be one of: new, existing, auto"#,
        ),
    ] {
        assert_eq!(parse(args), Err(ConfigError::Usage(text.to_owned())));
    }
    // A positional argument is not a usage error, so it gives exit code 1 instead of 2.
    for args in ["serve", "--unsafe-no-fsync true", "-", "-- x"] {
        let last = args.rsplit(' ').next().unwrap();
        assert_eq!(
            parse(args),
            invalid(format!("{last:?} is not a valid flag"))
        );
    }
}

#[test]
fn help_and_version_come_before_everything_else() {
    assert_eq!(parse("-h"), Ok(Action::Help));
    assert_eq!(parse("--help --heartbeat-interval 0"), Ok(Action::Help));
    assert_eq!(parse("ETCD_NAME=a --version"), Ok(Action::Version));
}

#[test]
fn a_variable_that_seems_meant_for_a_flag_gets_a_warning() {
    for (name, meant) in [
        ("STELE_CONSOLE", "ETCD_STELE_CONSOLE"),
        ("ETCD_CONSOLE", "ETCD_STELE_CONSOLE"),
        ("STELE_DATA_DIR", "ETCD_DATA_DIR"),
        ("ETCD_DATADIR", "ETCD_DATA_DIR"),
    ] {
        let warning = format!("unrecognized environment variable {name}; did you mean {meant}?");
        assert_eq!(config(&format!("{name}=x")).notices, [warning]);
    }
    // Kubernetes sets the first two for a service called stele.
    let others = config("STELE_PORT=1 STELE_SERVICE_HOST=a STELE_CACHE=c STELE_VERSION=1");
    assert_eq!(others.notices, [""; 0]);
}

#[test]
fn a_budget_that_lacks_its_unit_gets_a_warning() {
    let warning = "--stele-cache-bytes is only 256 bytes; did you mean 256MiB?";
    assert_eq!(config("--stele-cache-bytes 256").notices, [warning]);
    let with_unit = config("--stele-cache-bytes 256MiB");
    assert_eq!(with_unit.memory.cache_bytes, 256 << 20);
    assert_eq!(with_unit.notices, [""; 0]);
}

#[test]
fn variables_fill_flags_that_are_not_given() {
    let config = config(
        "ETCD_DATA_DIR=/data ETCD_SNAPSHOT_COUNT= ETCD_UNSAFE_NO_FSYNC=true ETCDCTL_API=3 \
         PATH=/bin ETCD_VER=v3 ETCD_VERSION=true --name a",
    );
    assert_eq!(config.data_dir, PathBuf::from("/data"));
    assert!(config.unsafe_no_fsync);
    let unknown = |name| format!("unrecognized environment variable {name}");
    assert_eq!(config.notices, ["ETCD_VER", "ETCD_VERSION"].map(unknown));

    let both = "environment variable ETCD_NAME conflicts with flag --name; set only one of them";
    assert_eq!(error("ETCD_NAME=a --name a"), both);
    assert_eq!(error("ETCD_NAME= --name a"), both);
    assert_eq!(
        error("ETCD_MAX_TXN_OPS=x"),
        r#"invalid value "x" for environment variable ETCD_MAX_TXN_OPS: not an unsigned integer"#
    );
}

#[test]
fn options_are_checked_against_each_other() {
    for (args, text) in [
        (
            "--heartbeat-interval 0",
            "--heartbeat-interval must be >0 (set to 0ms)",
        ),
        (
            "--heartbeat-interval 300",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            "--election-timeout 50001",
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (
            "--listen-client-urls http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-client-urls= --advertise-client-urls http://a:1",
            "--listen-client-urls needs at least one URL",
        ),
        (
            "--listen-metrics-urls http://example.com:1",
            "--listen-metrics-urls: URL to listen on must have an IP address or localhost as its \
             host: http://example.com:1",
        ),
        (
            "--advertise-client-urls http://:1",
            "--advertise-client-urls: URL to advertise has no host: http://:1",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:1 --cert-file c",
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:1 --cert-file c --key-file k --client-cert-auth",
            "--client-cert-auth needs --trusted-ca-file",
        ),
        (
            "--tls-min-version TLS1.3 --tls-max-version TLS1.2",
            "--tls-min-version is above --tls-max-version",
        ),
        (
            "--tls-min-version TLS1.1",
            r#"--tls-min-version is "TLS1.1", must be TLS1.2 or TLS1.3"#,
        ),
        (
            "--cipher-suites FANCY",
            r#"--cipher-suites: unknown cipher suite "FANCY""#,
        ),
        (
            "--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA --tls-min-version TLS1.3",
            "--cipher-suites applies only to TLS 1.2; remove it, or lower --tls-min-version",
        ),
        (
            "--stele-http2-server hyper",
            r#"--stele-http2-server is "hyper", but must be own or tonic"#,
        ),
        (
            "--auto-compaction-mode often",
            r#"--auto-compaction-mode is "often", must be one of: periodic, revision"#,
        ),
        (
            "--auto-compaction-retention often",
            r#"--auto-compaction-retention in mode periodic: "often" is not a duration (such as 100ms, 5s or 1h30m)"#,
        ),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 1h",
            r#"--auto-compaction-retention in mode revision: "1h" is not a number of revisions"#,
        ),
        (
            "--compact-hash-check-time 0s",
            "--compact-hash-check-time must be >0 (set to 0s)",
        ),
        (
            "--feature-gates Fancy=true",
            "--feature-gates: unrecognized feature gate: Fancy",
        ),
        (
            "--log-level loud",
            r#"--log-level is "loud", must be one of: debug, info, warn, error, panic, fatal"#,
        ),
        (
            "--logger plain",
            r#"--logger is "plain", must be one of: zap"#,
        ),
        (
            "--cors example.com",
            "--cors: \"example.com\" is not an origin; give a scheme and a whole host name without \
             a path, such as https://app.example.com, or loopback, or *",
        ),
        (
            "--auto-tls --self-signed-cert-validity 0",
            "--self-signed-cert-validity is 0, must be from 1 to 1000 years",
        ),
        (
            "--peer-auto-tls --self-signed-cert-validity 1001",
            "--self-signed-cert-validity is 1001, must be from 1 to 1000 years",
        ),
        ("--auth-token fancy", "auth: invalid auth options"),
        (
            "--max-learners=-1",
            "--max-learners must be from 0 to 4294967295",
        ),
        (
            "--discovery-fallback proxy",
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=-1",
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=5000000000",
            "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
        ),
        (
            "--log-format yaml",
            "unknown log format: yaml, supported values json, console",
        ),
        (
            "--enable-log-rotation",
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            "--discovery-srv example.com --initial-cluster a=http://a:1",
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            "--discovery-token t",
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (
            // A member with data ignores it, and `make run` leaves data in the default directory.
            "--discovery http://a:1 --data-dir no-such-directory",
            "--discovery: v2 discovery was removed, as in etcd 3.7; use --discovery-endpoints",
        ),
    ] {
        assert_eq!(parse(args), invalid(text));
    }
}

#[test]
fn history_is_kept_by_time_or_by_revisions() {
    let auto = |args: &str| config(args).auto_compaction;
    let hours = |hours: u64| Some(AutoCompaction::Periodic(Duration::from_secs(hours * 3600)));
    assert_eq!(auto("--auto-compaction-retention 0"), None);
    assert_eq!(auto("--auto-compaction-retention 0s"), None);
    assert_eq!(auto("--auto-compaction-retention 8"), hours(8));
    assert_eq!(auto("--auto-compaction-retention 24h"), hours(24));
    let revision = "--auto-compaction-mode=revision --auto-compaction-retention";
    assert_eq!(
        auto(&format!("{revision} 1000")),
        Some(AutoCompaction::Revision(1000))
    );
    assert_eq!(auto(&format!("{revision} 0")), None);
}

#[test]
fn progress_notifications_have_a_shortest_interval() {
    let config = config("--watch-progress-notify-interval 5ms");
    assert_eq!(config.watch_progress_interval, Duration::from_millis(100));
    assert_eq!(
        config.notices,
        ["--watch-progress-notify-interval is raised from 5ms to 100ms"]
    );
}

#[test]
fn options_without_effect_are_named_in_one_line() {
    let config = config(
        "--max-wals 9 --strict-reconfig-check=true --proxy on --snapshot \
         --downgrade-check-time 1s --max-snapshots 5",
    );
    assert_eq!(
        config.notices,
        [
            "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
            "flags accepted without effect: --max-wals (WAL files are deleted once they are no \
             longer needed), --downgrade-check-time (a downgrade lasts until it is cancelled), \
             --snapshot (obsolete in etcd, ignored), --proxy (obsolete in etcd, ignored)"
        ]
    );
}

#[test]
fn certificates_without_a_url_that_uses_them_are_named() {
    let config = config("--cert-file c --key-file k --client-cert-auth");
    assert_eq!(config.tls, None);
    assert_eq!(
        config.notices,
        [
            "TLS is off for clients, because no client or metrics listen URL is https or \
             unixs; ignored: --cert-file, --key-file, --client-cert-auth"
        ]
    );
}

#[test]
fn old_flag_names_still_work() {
    let old = config(
        "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true \
         --experimental-watch-progress-notify-interval=5s",
    );
    assert_eq!(old.watch_progress_interval, Duration::from_secs(5));
    assert!(old.cluster.checks_corruption_first);
    assert_eq!(
        old.notices,
        [
            "--experimental-watch-progress-notify-interval is deprecated, use \
         --watch-progress-notify-interval",
            "--experimental-initial-corrupt-check is deprecated, use \
         --feature-gates=InitialCorruptCheck",
        ]
    );
    let both = "--experimental-warning-apply-duration=1s --warning-apply-duration=2s";
    assert_eq!(config(both).slow_apply, Duration::from_secs(2));
}

#[test]
fn a_file_replaces_flags_and_variables() {
    let yaml = "
        name: from-file
        listen-client-urls: http://127.0.0.1:1,http://127.0.0.2:1
        heartbeat-interval: 50
        unsafe-no-fsync: true
        quota-backend-bytes: -1
        grpc-keepalive-interval: 60000000000
        auto-compaction-retention: \"1h\"
        log-outputs: [stdout, /var/log/stele]
        cors: https://a.example:443,https://b.example:443
        feature-gates: CompactHashCheck=true
        wholly-unknown: {a: 1}
        socket-options: {reuse-port: true}
        client-transport-security: {cert-file: c, key-file: k}
        advertise-client-urls: ''
    ";
    let config = file(yaml).unwrap();
    assert_eq!(config.name, "from-file");
    let listen = joined(&config.listen.client);
    assert_eq!(listen, "http://127.0.0.1:1,http://127.0.0.2:1");
    assert_eq!(
        joined(&config.advertise_client_urls),
        "http://localhost:2379"
    );
    assert!(config.listen.sockets.reuses_port);
    assert_eq!(config.heartbeat, Duration::from_millis(50));
    assert!(config.unsafe_no_fsync);
    assert_eq!(config.quota_bytes, None);
    assert_eq!(config.connections.ping_interval.unwrap().as_secs(), 60);
    assert_eq!(
        config.auto_compaction,
        Some(AutoCompaction::Periodic(Duration::from_secs(3600)))
    );
    let outputs = [LogOutput::Stdout, LogOutput::File("/var/log/stele".into())];
    assert_eq!(config.log.outputs, outputs);
    let named = ["https://a.example", "https://b.example"].map(String::from);
    let origins = Origins::parse(&named).unwrap();
    assert_eq!(config.access.origins, origins);
    // The notices are about the unknown key, the unused certificate and the feature gate.
    assert_eq!(config.notices.len(), 3, "{:?}", config.notices);

    assert_eq!(file(r#"{"name": "json"}"#).unwrap().name, "json");
    assert_eq!(file("").unwrap().name, "default");
}

/// etcd's YAML library accepts such files too.
#[test]
fn files_may_have_a_byte_order_mark_and_keys_in_any_case() {
    let config = file("\u{feff}Name: a\nMAX-txn-ops: 7\nmax-request-bytes: 9\n").unwrap();
    assert_eq!((config.name.as_str(), config.max_txn_ops), ("a", 7));
    let both = file("NAME: other\nname: exact\n").unwrap();
    assert_eq!(both.name, "exact");
}

#[test]
fn the_log_follows_its_options() {
    let level = |name| config(&format!("--log-level {name}")).log.level;
    let levels = [Level::INFO, Level::WARN, Level::DEBUG, Level::ERROR];
    assert_eq!(["INFO", "warning", "Debug", "fatal"].map(level), levels);
    let args = "--enable-log-rotation --log-outputs /tmp/log,stderr --log-rotation-config-json";
    let json = r#"{"MaxSize":2,"maxage":3,"compress":true,"colour":"red"}"#;
    let rotating = config(&format!("{args} {json}"));
    let rotation = logging::Rotation {
        max_bytes: 2 << 20,
        max_age: Some(Duration::from_secs(3 * 86_400)),
        max_backups: None,
        compresses: true,
    };
    assert_eq!(rotating.log.rotation, Some(rotation));
    for (json, text) in [
        ("{", "improperly formatted log rotation config: "),
        (r#"{"maxsize":"big"}"#, "invalid log rotation config: "),
        ("[]", "invalid log rotation config: "),
    ] {
        let error = error(&format!("{args} {json}"));
        assert!(error.starts_with(text), "{error}");
    }
}

#[test]
fn members_can_be_discovered() {
    let dns = config("--discovery-srv example.com --discovery-srv-name blue");
    let expected = Discovery::Dns(DnsDiscovery {
        domain: "example.com".to_owned(),
        service_suffix: "blue".to_owned(),
    });
    assert_eq!(dns.initial.discovery, Some(expected));
    let mut service = config(
        "--discovery-token t --discovery-endpoints http://a:1,b:2 --discovery-user root:secret",
    );
    let Some(Discovery::Service(found)) = &service.initial.discovery else {
        panic!("{:?}", service.initial);
    };
    assert_eq!(found.endpoints, ["http://a:1", "b:2"]);
    assert_eq!(found.user, Some(("root".to_owned(), "secret".to_owned())));
    assert_eq!(found.tls, None);
    assert_eq!(
        service.given,
        "--discovery-endpoints=http://a:1,b:2 --discovery-token=t --discovery-user=..."
    );
    // The discovery token becomes the cluster token, but only if discovery runs.
    let initial = &mut service.initial;
    let size_and_id = |initial: &Initial| match initial.start("default") {
        Ok(FirstStart::New(new)) => (new.members.len(), new.identity.member_id),
        other => panic!("{other:?}"),
    };
    assert_eq!(size_and_id(initial), (1, initial.member_id("etcd-cluster")));
    initial.set_discovered("default=http://localhost:2380,b=http://b:1".to_owned());
    assert_eq!(size_and_id(initial), (2, initial.member_id("t")));
}

#[test]
fn discovery_over_tls_trusts_the_system_without_a_ca_file() {
    let config = config(
        "--discovery-token t --discovery-endpoints a:1 --discovery-insecure-transport=false",
    );
    let Some(Discovery::Service(service)) = config.initial.discovery else {
        panic!("{:?}", config.initial);
    };
    assert!(service.tls.unwrap().trust.is_system());
}

#[test]
fn bad_files_are_refused_with_the_key() {
    let start = "configuration file FILE:";
    for (text, reason) in [
        (
            "heartbeat-interval: fast",
            r#"heartbeat-interval: "fast" is not a duration (such as 100ms, 5s or 1h30m)"#,
        ),
        (
            "grpc-keepalive-interval: 1.5",
            "grpc-keepalive-interval: must be a duration such as 5s, or nanoseconds",
        ),
        (
            "client-transport-security: {client-cert-auth: maybe}",
            "client-transport-security/client-cert-auth: must be true or false",
        ),
        (
            "log-outputs: [1]",
            "log-outputs: must be a list of strings; put numbers, true and false in quotes",
        ),
        ("- a", "must be a mapping of options"),
    ] {
        assert_eq!(file(text).unwrap_err(), format!("{start} {reason}"));
    }
    assert!(file("a: [").unwrap_err().starts_with(start));
    let missing = error("--config-file /nowhere/at-all");
    assert!(
        missing.starts_with("configuration file /nowhere/at-all: "),
        "{missing}"
    );
}

#[test]
fn with_a_file_other_options_are_ignored_with_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, "name: from-file").unwrap();
    let others = "ETCD_NAME=variable --name flag --data-dir new";
    let config = config(&format!("ETCD_CONFIG_FILE={path} {others}"));
    assert_eq!(config.name, "from-file");
    assert_eq!(config.notices.len(), 1);
    assert!(config.notices[0].ends_with("are ignored: --name, --data-dir, ETCD_NAME"));
    // A malformed command line is still an error.
    assert!(error(&format!("--config-file {path} --nmae a")).starts_with("unknown flag"));
}

#[test]
fn tls_between_members() {
    let peers = "--listen-peer-urls https://127.0.0.1:2380";
    let with_cert = format!("{peers} --peer-cert-file c --peer-key-file k");
    assert_eq!(
        error(peers),
        "https://127.0.0.1:2380 needs --peer-cert-file and --peer-key-file, or --peer-auto-tls"
    );
    assert_eq!(
        error(&format!("{peers} --peer-cert-file c")),
        "--peer-cert-file and --peer-key-file must be given together"
    );
    for flag in ["--peer-client-cert-auth", "--peer-crl-file"] {
        let error = error(&format!("{with_cert} {flag}=1"));
        assert_eq!(error, format!("{flag} needs --peer-trusted-ca-file"));
    }
    let full = config(&format!(
        "{with_cert} --peer-trusted-ca-file ca --peer-crl-file crl \
         --peer-client-cert-file cc --peer-client-key-file ck --peer-cert-allowed-cn a,b"
    ));
    let port = full.peer_tls.listen.unwrap();
    assert_eq!(port.cert_file, PathBuf::from("c"));
    assert!(port.checks_origin);
    let auth = port.client_auth.unwrap();
    assert_eq!(auth.allowed_common_names, ["a", "b"]);
    assert_eq!(auth.crl_file, Some(PathBuf::from("crl")));
    let dial = full.peer_tls.dial.unwrap();
    assert_eq!(dial.key_pair.unwrap().cert_file, PathBuf::from("cc"));
    assert_eq!(dial.trust, Trust::Authorities(PathBuf::from("ca")));
    assert_eq!(config("").peer_tls, PeerTls::default());
    let anywhere = config(&format!(
        "{with_cert} --peer-trusted-ca-file ca --peer-skip-client-san-verification"
    ));
    assert!(!anywhere.peer_tls.listen.unwrap().checks_origin);
    assert!(anywhere.notices.is_empty(), "{:?}", anywhere.notices);
}

#[test]
fn the_server_can_generate_certificates() {
    let made = config(
        "--data-dir d --auto-tls --peer-auto-tls --self-signed-cert-validity 3 \
         --listen-client-urls https://127.0.0.1:2379,https://[::1]:2379,unixs:///run/s \
         --advertise-client-urls https://127.0.0.1:2379 \
         --listen-client-http-urls https://127.0.0.1:2381 --listen-peer-urls https://0.0.0.0:2380",
    );
    assert!(made.notices.is_empty(), "{:?}", made.notices);
    let certificate = |directory: &str, hosts| SelfMade {
        directory: directory.into(),
        hosts: value::split_list(hosts),
        validity_years: 3,
    };
    let client = certificate("d/fixtures/client", "127.0.0.1,::1,localhost");
    let peer = certificate("d/fixtures/peer", "0.0.0.0");
    let tls = made.tls.unwrap();
    assert_eq!(tls.cert_file, client.cert_file());
    assert_eq!(tls.key_file, client.key_file());
    let port = made.peer_tls.listen.unwrap();
    assert_eq!(port.cert_file, peer.cert_file());
    assert_eq!(port.client_auth, None);
    let dial = made.peer_tls.dial.unwrap();
    assert_eq!(dial.trust, Trust::Anybody);
    assert_eq!(dial.key_pair.unwrap().key_file, peer.key_file());
    let (client, peer) = (Some(client), Some(peer));
    assert_eq!(made.self_made, AutoTls { client, peer });
}

#[test]
fn auto_tls_yields_to_given_certificates_and_verifies_no_clients() {
    let https = "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://a:1 \
                 --auto-tls";
    let given = config(&format!("{https} --cert-file c --key-file k"));
    assert_eq!(given.self_made, AutoTls::default());
    assert_eq!(given.tls.unwrap().cert_file, PathBuf::from("c"));
    assert_eq!(
        given.notices,
        ["--auto-tls is ignored, since --cert-file, --key-file is given"]
    );
    let asking = config(&format!("{https} --client-cert-auth --trusted-ca-file ca"));
    assert_eq!(asking.tls.unwrap().client_auth, None);
    assert_eq!(
        asking.notices,
        [
            "--auto-tls neither requires nor verifies certificates; ignored: \
             --client-cert-auth, --trusted-ca-file"
        ]
    );
    let peers = config("--peer-auto-tls --peer-trusted-ca-file ca");
    assert_eq!(peers.peer_tls.listen, None);
    assert_eq!(peers.notices.len(), 1, "{:?}", peers.notices);
}

#[test]
fn connections_to_peers_can_use_the_advertised_address() {
    let with_gate = |urls| config(&format!("--feature-gates SetMemberLocalAddr=true {urls}"));
    let local =
        "--initial-advertise-peer-urls http://localhost:1,http://127.0.0.1:2,http://0.0.0.0:3";
    let all = format!("{local},http://[2001:db8::1]:4,http://192.0.2.1:5");
    let some = with_gate(all.as_str());
    // As in etcd, the URLs are sorted as text and the first suitable one is used.
    assert_eq!(some.peer_local_address, Some("192.0.2.1".parse().unwrap()));
    assert!(some.notices.is_empty(), "{:?}", some.notices);
    let none = with_gate(local);
    assert_eq!(none.peer_local_address, None);
    assert!(none.notices[0].starts_with("feature gate SetMemberLocalAddr has no effect"));
    assert_eq!(config(&all).peer_local_address, None);
}

#[test]
fn the_cluster_settings_follow_their_options() {
    let config = config(
        "--pre-vote=false --initial-election-tick-advance=false --strict-reconfig-check=false \
         --max-learners 3 --snapshot-count 50 --snapshot-catchup-entries 7 --corrupt-check-time 5m \
         --feature-gates LeaseCheckpoint=false,AutoPromoteLearners=true --force-new-cluster",
    );
    let expected = Cluster {
        advances_first_election: false,
        has_pre_vote: false,
        checks_reconfiguration: false,
        max_learners: 3,
        snapshot_entries: 50,
        catch_up_entries: 7,
        checks_corruption_first: false,
        corruption_check_interval: Some(Duration::from_secs(300)),
        has_lease_checkpoints: false,
        promotes_learners: true,
        is_forced_new: true,
    };
    assert_eq!(config.cluster, expected);
}

#[test]
fn the_audit_log_follows_its_options() {
    let audit = config(
        "--stele-audit-log=/log --stele-audit-log-classes=auth,read \
         --stele-audit-log-prefixes=/a,/b --log-rotation-config-json={\"maxsize\":1}",
    )
    .audit
    .unwrap();
    assert_eq!(audit.classes, [AuditClass::Auth, AuditClass::Read]);
    assert_eq!(audit.prefixes, [b"/a", b"/b"]);
    assert_eq!(audit.rotation.max_bytes, 1 << 20);
    assert_eq!(
        error("--stele-audit-log=/log --stele-audit-log-classes=all"),
        "--stele-audit-log-classes has \"all\", but each class must be one of: \
         read, write, auth, admin"
    );
}

#[test]
fn fuzzed_files_and_arguments_are_read_or_refused() {
    const FILES: &[&str] = &[
        "name: a\nlisten-client-urls: http://127.0.0.1:1,unix://b:2\nquota-backend-bytes: 0x10\n",
        "client-transport-security: {cert-file: a, key-file: b, client-cert-auth: true}\n",
        "log-outputs: [stderr, 'c']\nheartbeat-interval: 100\nelection-timeout: 1000\n",
        "initial-cluster: a=http://b:1\ninitial-advertise-peer-urls: http://b:1\n? &a [*a]\n",
        "{auto-compaction-mode: revision, auto-compaction-retention: '1000', cors: '*'}",
    ];
    fuzz(FILES, |text| {
        let _ = file(&String::from_utf8_lossy(text));
    });
    const ARGUMENTS: &[&str] = &[
        "--name a --data-dir=b -listen-client-urls http://127.0.0.1:1,https://[::1]:2",
        "--initial-cluster a=http://b:1,a=http://c:2 --initial-cluster-state new",
        "--grpc-keepalive-interval=1h2m3.5s --max-request-bytes 0x100 --pre-vote=false -- --cors=",
        "--auto-compaction-mode=periodic --auto-compaction-retention=5m --log-level debug --bogus",
    ];
    fuzz(ARGUMENTS, |text| {
        let _ = parse(&String::from_utf8_lossy(text));
    });
}

#[test]
fn leftover_options_that_etcd_ignores_only_cause_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("member/wal")).unwrap();
    std::fs::write(dir.path().join("member/wal/0.wal"), "").unwrap();
    for flag in ["--discovery", "--peer-client-cert-auth"] {
        let notices = config(&format!("{flag}=1 --data-dir {}", dir.path().display())).notices;
        assert!(notices.concat().contains(flag), "{notices:?}");
    }
}
