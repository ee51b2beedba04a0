//! The table of all metrics.
//!
//! Names, types, labels and buckets are etcd's, so that its dashboards and alerts work unchanged.
//! That is why some `*_total` metrics are gauges. Metrics that only stele has begin with `stele_`.
//! stele has no metrics for the v2 store, the gRPC proxy, Go's runtime or bbolt.
//!
//! Each metric has a static named after it, minus `etcd_`: `SERVER_HAS_LEADER.set(1)` sets
//! `etcd_server_has_leader`. The statics are global, so members in one test process share them.

use std::sync::LazyLock;

use prometheus::{
    Counter, Gauge, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
};

use super::REGISTRY;
use super::spec::{Spec, metric, metrics, register};

metrics! {
    // Consensus
    SERVER_HAS_LEADER: IntGauge =
        metric("etcd_server_has_leader", "1 while this member knows a leader, else 0.");
    SERVER_IS_LEADER: IntGauge =
        metric("etcd_server_is_leader", "1 while this member is the leader, else 0.");
    SERVER_IS_LEARNER: IntGauge =
        metric("etcd_server_is_learner", "1 while this member is a learner, else 0.");
    SERVER_LEADER_CHANGES_SEEN_TOTAL: IntCounter = metric(
        "etcd_server_leader_changes_seen_total",
        "Leader changes this member has seen since its start.",
    );
    SERVER_PROPOSALS_PENDING: IntGauge =
        metric("etcd_server_proposals_pending", "Proposals waiting to be committed.");
    SERVER_PROPOSALS_FAILED_TOTAL: IntCounter =
        metric("etcd_server_proposals_failed_total", "Proposals that failed.");
    SERVER_PROPOSALS_COMMITTED_TOTAL: IntGauge =
        metric("etcd_server_proposals_committed_total", "Index of the last committed entry.");
    SERVER_PROPOSALS_APPLIED_TOTAL: IntGauge =
        metric("etcd_server_proposals_applied_total", "Index of the last applied entry.");
    SERVER_LEARNER_PROMOTE_SUCCESSES: IntCounter = metric(
        "etcd_server_learner_promote_successes",
        "Learners that this member has promoted as the leader.",
    );
    SERVER_LEARNER_PROMOTE_FAILURES: IntCounterVec = metric(
        "etcd_server_learner_promote_failures",
        "Learner promotions that this member has refused as the leader, by reason.",
    ).by(&["Reason"]);
    SERVER_HEARTBEAT_SEND_FAILURES_TOTAL: IntCounter =
        metric("etcd_server_heartbeat_send_failures_total", "Heartbeats the leader sent too late.");
    SERVER_SLOW_READ_INDEXES_TOTAL: IntCounter =
        metric("etcd_server_slow_read_indexes_total", "Read index requests that were slow.");
    SERVER_READ_INDEXES_FAILED_TOTAL: IntCounter =
        metric("etcd_server_read_indexes_failed_total", "Read index requests that failed.");
    SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL: IntGauge = metric(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a received snapshot is being applied.",
    );

    // Applying commands
    SERVER_SLOW_APPLY_TOTAL: IntCounter = metric(
        "etcd_server_slow_apply_total",
        "Applied requests and WAL syncs that took longer than warning-apply-duration.",
    );
    SERVER_APPLY_DURATION_SECONDS: HistogramVec = metric(
        "etcd_server_apply_duration_seconds",
        "Time it took to apply a request.",
    )
    .by(&["version", "op", "success"])
    .exponential(0.0001, 2.0, 20);
    SERVER_RANGE_DURATION_SECONDS: HistogramVec = metric(
        "etcd_server_range_duration_seconds",
        "Time it took to execute a range request.",
    )
    .by(&["success"])
    .exponential(0.0001, 2.0, 20);
    SERVER_REQUEST_DURATION_SECONDS: HistogramVec = metric(
        "etcd_server_request_duration_seconds",
        "Latency of a request, from its arrival to its response.",
    )
    .by(&["type", "success"])
    .exponential(0.001, 2.0, 14);
    DEBUGGING_SERVER_ALARMS: IntGaugeVec = metric(
        "etcd_debugging_server_alarms",
        "1 for each active alarm.",
    ).by(&["server_id", "alarm_type"]);

    DEBUGGING_AUTH_REVISION: IntGauge = metric(
        "etcd_debugging_auth_revision",
        "Revision of users, roles and permissions.",
    );

    // The log and the store on disk
    DISK_WAL_FSYNC_DURATION_SECONDS: Histogram = metric(
        "etcd_disk_wal_fsync_duration_seconds",
        "Latency of one WAL append, including its fsync.",
    ).exponential(0.001, 2.0, 14);
    DISK_WAL_WRITE_DURATION_SECONDS: Histogram = metric(
        "etcd_disk_wal_write_duration_seconds",
        "Latency of one WAL write.",
    ).exponential(0.001, 2.0, 14);
    DISK_WAL_WRITE_BYTES_TOTAL: IntGauge =
        metric("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.");
    DISK_BACKEND_COMMIT_DURATION_SECONDS: Histogram = metric(
        "etcd_disk_backend_commit_duration_seconds",
        "Latency of committing one batch of applied requests to RocksDB.",
    ).exponential(0.001, 2.0, 14);
    DISK_BACKEND_DEFRAG_DURATION_SECONDS: Histogram = metric(
        "etcd_disk_backend_defrag_duration_seconds",
        "Duration of a defragmentation.",
    ).exponential(0.1, 2.0, 13);
    DISK_BACKEND_SNAPSHOT_DURATION_SECONDS: Histogram = metric(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Time it took to stream a snapshot of the store.",
    ).exponential(0.01, 2.0, 17);
    DISK_DEFRAG_INFLIGHT: IntGauge =
        metric("etcd_disk_defrag_inflight", "1 while a defragmentation runs.");
    MVCC_DB_TOTAL_SIZE_IN_BYTES: IntGauge =
        metric("etcd_mvcc_db_total_size_in_bytes", "Bytes the store takes on disk.");
    MVCC_DB_TOTAL_SIZE_IN_USE_IN_BYTES: IntGauge = metric(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Bytes of the store that hold live data.",
    );
    SERVER_QUOTA_BACKEND_BYTES: IntGauge = metric(
        "etcd_server_quota_backend_bytes",
        "Space quota of the store, in bytes.",
    );

    // Keys and revisions
    MVCC_RANGE_TOTAL: IntCounter = metric("etcd_mvcc_range_total", "Ranges executed.");
    MVCC_PUT_TOTAL: IntCounter = metric("etcd_mvcc_put_total", "Puts executed.");
    MVCC_DELETE_TOTAL: IntCounter = metric("etcd_mvcc_delete_total", "Deletes executed.");
    MVCC_TXN_TOTAL: IntCounter =
        metric("etcd_mvcc_txn_total", "Transactions executed that had several operations.");
    MVCC_DB_OPEN_READ_TRANSACTIONS: IntGauge = metric(
        "etcd_mvcc_db_open_read_transactions",
        "Open read transactions (RocksDB snapshots).",
    );
    MVCC_HASH_DURATION_SECONDS: Histogram = metric(
        "etcd_mvcc_hash_duration_seconds",
        "Duration of hashing the whole store (Hash).",
    ).exponential(0.01, 2.0, 15);
    MVCC_HASH_REV_DURATION_SECONDS: Histogram = metric(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Duration of hashing the keys up to a revision (HashKV).",
    ).exponential(0.01, 2.0, 15);
    DEBUGGING_MVCC_KEYS_TOTAL: IntGauge = metric("etcd_debugging_mvcc_keys_total", "Live keys.");
    DEBUGGING_MVCC_TOTAL_PUT_SIZE_IN_BYTES: IntGauge = metric(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of the keys and values of all puts so far.",
    );
    DEBUGGING_MVCC_CURRENT_REVISION: IntGauge =
        metric("etcd_debugging_mvcc_current_revision", "Current revision of the store.");
    DEBUGGING_MVCC_COMPACT_REVISION: IntGauge =
        metric("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.");

    // Compaction
    DEBUGGING_MVCC_DB_COMPACTION_KEYS_TOTAL: IntCounter =
        metric("etcd_debugging_mvcc_db_compaction_keys_total", "Revisions removed by compactions.");
    DEBUGGING_MVCC_DB_COMPACTION_LAST: IntGauge = metric(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time of the last finished compaction, 0 when there was none since the start.",
    );
    DEBUGGING_MVCC_DB_COMPACTION_PAUSE_DURATION_MILLISECONDS: Histogram = metric(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Duration of one step of a compaction.",
    ).exponential(1.0, 2.0, 13);
    DEBUGGING_MVCC_DB_COMPACTION_TOTAL_DURATION_MILLISECONDS: Histogram = metric(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of a whole compaction.",
    ).exponential(100.0, 2.0, 14);
    DEBUGGING_MVCC_INDEX_COMPACTION_PAUSE_DURATION_MILLISECONDS: Histogram = metric(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Time for which a compaction blocked the apply thread.",
    ).exponential(0.5, 2.0, 14);

    // Watch
    DEBUGGING_MVCC_WATCH_STREAM_TOTAL: IntGauge =
        metric("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.");
    DEBUGGING_MVCC_WATCHER_TOTAL: IntGauge =
        metric("etcd_debugging_mvcc_watcher_total", "Watchers.");
    DEBUGGING_MVCC_SLOW_WATCHER_TOTAL: IntGauge =
        metric("etcd_debugging_mvcc_slow_watcher_total", "Slow (unsynced) watchers.");
    DEBUGGING_MVCC_EVENTS_TOTAL: IntCounter =
        metric("etcd_debugging_mvcc_events_total", "Events handed to watch streams.");
    DEBUGGING_MVCC_PENDING_EVENTS_TOTAL: IntGauge =
        metric("etcd_debugging_mvcc_pending_events_total", "Events queued for slow streams.");
    DEBUGGING_SERVER_WATCH_SEND_LOOP_WATCH_STREAM_DURATION_SECONDS: Histogram = metric(
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
        "Time it took to send one response with events.",
    ).exponential(0.001, 2.0, 14);
    DEBUGGING_SERVER_WATCH_SEND_LOOP_WATCH_STREAM_DURATION_PER_EVENT_SECONDS: Histogram = metric(
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
        "Time it took to send one response with events, divided by the number of events.",
    ).exponential(0.001, 2.0, 14);
    DEBUGGING_SERVER_WATCH_SEND_LOOP_CONTROL_STREAM_DURATION_SECONDS: Histogram = metric(
        "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
        "Time it took to send one response to a watch's create or cancel request.",
    ).exponential(0.001, 2.0, 14);
    DEBUGGING_SERVER_WATCH_SEND_LOOP_PROGRESS_DURATION_SECONDS: Histogram = metric(
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
        "Time it took to send one progress notification.",
    ).exponential(0.001, 2.0, 14);

    // Lease
    DEBUGGING_LEASE_GRANTED_TOTAL: IntCounter =
        metric("etcd_debugging_lease_granted_total", "Leases granted.");
    DEBUGGING_LEASE_REVOKED_TOTAL: IntCounter =
        metric("etcd_debugging_lease_revoked_total", "Leases revoked.");
    DEBUGGING_LEASE_RENEWED_TOTAL: IntCounter =
        metric("etcd_debugging_lease_renewed_total", "Lease renewals seen by the leader.");
    DEBUGGING_LEASE_TTL_TOTAL: Histogram = metric(
        "etcd_debugging_lease_ttl_total",
        "TTLs of granted leases, in seconds.",
    ).exponential(1.0, 2.0, 24);
    DEBUGGING_SERVER_LEASE_EXPIRED_TOTAL: IntCounter =
        metric("etcd_debugging_server_lease_expired_total", "Leases that expired.");

    // gRPC
    GRPC_SERVER_STARTED_TOTAL: IntCounterVec = metric(
        "grpc_server_started_total",
        "Calls started.",
    ).by(&["grpc_type", "grpc_service", "grpc_method"]);
    GRPC_SERVER_HANDLED_TOTAL: IntCounterVec = metric(
        "grpc_server_handled_total",
        "Calls finished, by status code.",
    ).by(&["grpc_type", "grpc_service", "grpc_method", "grpc_code"]);
    GRPC_SERVER_HANDLING_SECONDS: HistogramVec = metric(
        "grpc_server_handling_seconds",
        "Time from the start of a call to its end; only with --metrics=extensive.",
    )
    .by(&["grpc_type", "grpc_service", "grpc_method"])
    .bounds(&[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]);
    GRPC_SERVER_MSG_RECEIVED_TOTAL: IntCounterVec = metric(
        "grpc_server_msg_received_total",
        "Messages received from clients.",
    ).by(&["grpc_type", "grpc_service", "grpc_method"]);
    GRPC_SERVER_MSG_SENT_TOTAL: IntCounterVec = metric(
        "grpc_server_msg_sent_total",
        "Messages sent to clients.",
    ).by(&["grpc_type", "grpc_service", "grpc_method"]);
    NETWORK_CLIENT_GRPC_RECEIVED_BYTES_TOTAL: IntCounter = metric(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes of requests received from clients.",
    );
    NETWORK_CLIENT_GRPC_SENT_BYTES_TOTAL: IntCounter =
        metric("etcd_network_client_grpc_sent_bytes_total", "Bytes of responses sent to clients.");
    NETWORK_SERVER_STREAM_FAILURES_TOTAL: IntCounterVec = metric(
        "etcd_network_server_stream_failures_total",
        "Failed sends and receives on clients' streams.",
    ).by(&["Type", "API"]);
    SERVER_CLIENT_REQUESTS_TOTAL: IntCounterVec = metric(
        "etcd_server_client_requests_total",
        "Client requests, by type and by the client's API version.",
    ).by(&["type", "client_api_version"]);

    // Snapshots between members
    NETWORK_SNAPSHOT_SEND_SUCCESS: IntCounterVec = metric(
        "etcd_network_snapshot_send_success",
        "Snapshots sent to a peer.",
    ).by(&["To"]);
    NETWORK_SNAPSHOT_SEND_INFLIGHTS_TOTAL: IntGaugeVec = metric(
        "etcd_network_snapshot_send_inflights_total",
        "Snapshots that are being sent to a peer.",
    ).by(&["To"]);
    NETWORK_SNAPSHOT_SEND_FAILURES: IntCounterVec = metric(
        "etcd_network_snapshot_send_failures",
        "Snapshots that could not be sent to a peer.",
    ).by(&["To"]);
    NETWORK_SNAPSHOT_SEND_TOTAL_DURATION_SECONDS: HistogramVec = metric(
        "etcd_network_snapshot_send_total_duration_seconds",
        "Time it took to send a snapshot to a peer.",
    ).by(&["To"]).exponential(0.1, 2.0, 10);
    NETWORK_SNAPSHOT_RECEIVE_SUCCESS: IntCounterVec = metric(
        "etcd_network_snapshot_receive_success",
        "Snapshots received from a peer.",
    ).by(&["From"]);
    NETWORK_SNAPSHOT_RECEIVE_INFLIGHTS_TOTAL: IntGaugeVec = metric(
        "etcd_network_snapshot_receive_inflights_total",
        "Snapshots that are being received from a peer.",
    ).by(&["From"]);
    NETWORK_SNAPSHOT_RECEIVE_FAILURES: IntCounterVec = metric(
        "etcd_network_snapshot_receive_failures",
        "Snapshots that could not be received from a peer.",
    ).by(&["From"]);
    NETWORK_SNAPSHOT_RECEIVE_TOTAL_DURATION_SECONDS: HistogramVec = metric(
        "etcd_network_snapshot_receive_total_duration_seconds",
        "Time it took to receive a snapshot from a peer.",
    ).by(&["From"]).exponential(0.1, 2.0, 10);
    DEBUGGING_SNAP_SAVE_TOTAL_DURATION_SECONDS: Histogram = metric(
        "etcd_debugging_snap_save_total_duration_seconds",
        "Time it took to create a snapshot (a RocksDB checkpoint).",
    ).exponential(0.001, 2.0, 14);
    DEBUGGING_SNAP_SAVE_MARSHALLING_DURATION_SECONDS: Histogram = metric(
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        "Always empty, because stele does not marshal snapshots.",
    ).exponential(0.001, 2.0, 14);
    SNAP_FSYNC_DURATION_SECONDS: Histogram = metric(
        "etcd_snap_fsync_duration_seconds",
        "Latency of the fsync of one file of a received snapshot.",
    ).exponential(0.001, 2.0, 14);
    SNAP_DB_SAVE_TOTAL_DURATION_SECONDS: Histogram = metric(
        "etcd_snap_db_save_total_duration_seconds",
        "Time from the first to the last byte of a received snapshot.",
    ).exponential(0.1, 2.0, 10);
    SNAP_DB_FSYNC_DURATION_SECONDS: Histogram = metric(
        "etcd_snap_db_fsync_duration_seconds",
        "Latency of the final fsync of a received snapshot.",
    ).exponential(0.001, 2.0, 14);

    // Peers
    NETWORK_ACTIVE_PEERS: IntGaugeVec =
        metric("etcd_network_active_peers", "Live connections to peers.").by(&["Local", "Remote"]);
    NETWORK_KNOWN_PEERS: IntGaugeVec = metric(
        "etcd_network_known_peers",
        "1 for each peer this member knows, and 0 for the last 32 removed ones.",
    ).by(&["Local", "Remote"]);
    NETWORK_DISCONNECTED_PEERS_TOTAL: IntCounterVec = metric(
        "etcd_network_disconnected_peers_total",
        "Connections to peers that were lost.",
    ).by(&["Local", "Remote"]);
    NETWORK_PEER_SENT_BYTES_TOTAL: IntCounterVec =
        metric("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.").by(&["To"]);
    NETWORK_PEER_RECEIVED_BYTES_TOTAL: IntCounterVec = metric(
        "etcd_network_peer_received_bytes_total",
        "Bytes received from a peer.",
    ).by(&["From"]);
    NETWORK_PEER_SENT_FAILURES_TOTAL: IntCounterVec =
        metric("etcd_network_peer_sent_failures_total", "Failed sends to a peer.").by(&["To"]);
    NETWORK_PEER_RECEIVED_FAILURES_TOTAL: IntCounterVec = metric(
        "etcd_network_peer_received_failures_total",
        "Failed receives from a peer.",
    ).by(&["From"]);
    NETWORK_PEER_ROUND_TRIP_TIME_SECONDS: HistogramVec = metric(
        "etcd_network_peer_round_trip_time_seconds",
        "Round trip time to a peer.",
    )
    .by(&["To"])
    .exponential(0.0001, 2.0, 16);

    // Health, identity, process
    SERVER_HEALTH_SUCCESS: IntCounter =
        metric("etcd_server_health_success", "Requests to /health that reported healthy.");
    SERVER_HEALTH_FAILURES: IntCounter =
        metric("etcd_server_health_failures", "Requests to /health that reported unhealthy.");
    SERVER_HEALTHCHECK: IntGaugeVec = metric(
        "etcd_server_healthcheck",
        "Last result of a check of /livez or /readyz: 1 if it passed, else 0.",
    ).by(&["type", "name"]);
    SERVER_HEALTHCHECKS_TOTAL: IntCounterVec = metric(
        "etcd_server_healthchecks_total",
        "Runs of a check of /livez or /readyz by result.",
    ).by(&["type", "name", "status"]);
    SERVER_VERSION: IntGaugeVec = metric(
        "etcd_server_version",
        "Always 1; the label is the version of the API that is served.",
    ).by(&["server_version"]);
    SERVER_ID: IntGaugeVec = metric(
        "etcd_server_id",
        "Always 1; the label is this member's id in hexadecimal.",
    ).by(&["server_id"]);
    CLUSTER_VERSION: IntGaugeVec = metric(
        "etcd_cluster_version",
        "1 for the current cluster version, 0 for earlier ones.",
    ).by(&["cluster_version"]);
    SERVER_FEATURE_ENABLED: IntGaugeVec = metric(
        "etcd_server_feature_enabled",
        "1 for each feature gate that is on, 0 for the others.",
    ).by(&["name", "stage"]);
    OS_FD_USED: IntGauge = metric("os_fd_used", "File descriptors in use.");
    OS_FD_LIMIT: IntGauge = metric("os_fd_limit", "Limit on file descriptors.");
    PROMHTTP_METRIC_HANDLER_REQUESTS_TOTAL: IntCounterVec = metric(
        "promhttp_metric_handler_requests_total",
        "Scrapes answered, by HTTP status.",
    ).by(&["code"]);
    PROMHTTP_METRIC_HANDLER_REQUESTS_IN_FLIGHT: IntGauge = metric(
        "promhttp_metric_handler_requests_in_flight",
        "Scrapes that are being answered.",
    );

    // The storage engine, which etcd does not have
    STELE_STORAGE_TABLE_BYTES: IntGauge = metric(
        "stele_storage_table_bytes",
        "Bytes of RocksDB's SST files, without large values.",
    );
    STELE_STORAGE_VALUE_BYTES: IntGauge = metric(
        "stele_storage_value_bytes",
        "Bytes of the files that hold large values.",
    );
    STELE_STORAGE_MOVED_VALUE_BYTES_TOTAL: IntCounter = metric(
        "stele_storage_moved_value_bytes_total",
        "Bytes of large values that were written again, to free files with much garbage.",
    );
    STELE_STORAGE_MEMTABLE_BYTES: IntGauge = metric(
        "stele_storage_memtable_bytes",
        "Bytes allocated for RocksDB's memtables.",
    );
    STELE_STORAGE_COMPACTION_BACKLOG_BYTES: IntGauge = metric(
        "stele_storage_compaction_backlog_bytes",
        "Estimated bytes that RocksDB's pending compactions must rewrite.",
    );
    STELE_STORAGE_RUNNING_COMPACTIONS: IntGauge =
        metric("stele_storage_running_compactions", "Running RocksDB compactions.");
    STELE_STORAGE_RUNNING_FLUSHES: IntGauge =
        metric("stele_storage_running_flushes", "Running RocksDB flushes.");
    STELE_STORAGE_WRITES_STOPPED: IntGauge = metric(
        "stele_storage_writes_stopped",
        "1 while RocksDB stops or throttles writes, until its flushes and compactions have caught up.",
    );
    STELE_STORAGE_BACKGROUND_ERRORS: IntGauge = metric(
        "stele_storage_background_errors",
        "RocksDB flushes and compactions that have failed since the store was opened.",
    );

    // The raft log's disk
    STELE_DISK_SYNC_SECONDS: Gauge = metric(
        "stele_disk_sync_seconds",
        "The fastest of the raft log's last three syncs, or the running one if that takes longer. 0 after an idle minute.",
    );
    STELE_APPLIED_UNSYNCED_ENTRIES: IntGauge = metric(
        "stele_applied_unsynced_entries",
        "Entries that a majority has synced and this member applies, but that its own disk lacks.",
    );

    // Sizes and quotas of prefixes
    STELE_DATA_LIVE_BYTES: IntGauge =
        metric("stele_data_live_bytes", "Bytes of all live keys and their values.");
    STELE_DATA_HISTORY_BYTES: IntGauge =
        metric("stele_data_history_bytes", "Bytes of old versions that are not compacted.");
    STELE_QUOTA_REFUSALS_TOTAL: IntCounter =
        metric("stele_quota_refusals_total", "Requests that exceeded the quota of a prefix.");
    STELE_QUOTA_USED_KEYS: IntGaugeVec =
        metric("stele_quota_used_keys", "Live keys under a prefix.").by(&["prefix"]);
    STELE_QUOTA_MAX_KEYS: IntGaugeVec =
        metric("stele_quota_max_keys", "Key quota of a prefix.").by(&["prefix"]);
    STELE_QUOTA_USED_BYTES: IntGaugeVec =
        metric("stele_quota_used_bytes", "Live bytes under a prefix.").by(&["prefix"]);
    STELE_QUOTA_MAX_BYTES: IntGaugeVec =
        metric("stele_quota_max_bytes", "Byte quota of a prefix.").by(&["prefix"]);
    STELE_WRITE_RATE_MAX_BYTES_PER_SECOND: IntGaugeVec =
        metric("stele_write_rate_max_bytes_per_second", "Write rate of a prefix.").by(&["prefix"]);
    STELE_WRITE_RATE_REFUSALS_TOTAL: IntCounterVec = metric(
        "stele_write_rate_refusals_total",
        "Writes that this member refused for the write rate of a prefix.",
    ).by(&["prefix"]);

    // Disk space
    STELE_SPACE_USED_BYTES: Gauge = metric(
        "stele_space_used_bytes",
        "The size of the store that counts towards its limit.",
    );
    STELE_SPACE_LIMIT_BYTES: Gauge = metric(
        "stele_space_limit_bytes",
        "The quota, or less if --stele-disk-reserve-bytes leaves the store less room.",
    );
    STELE_SPACE_DISK_FREE_BYTES: Gauge = metric(
        "stele_space_disk_free_bytes",
        "Free space on the store's disk.",
    );
    STELE_SPACE_UNTIL_LIMIT_SECONDS: Gauge = metric(
        "stele_space_until_limit_seconds",
        "Time until the store reaches its limit, at the last hour's growth.",
    );
    STELE_SPACE_UNTIL_DISK_FULL_SECONDS: Gauge = metric(
        "stele_space_until_disk_full_seconds",
        "Time until the store's disk is full, at the last hour's growth.",
    );
    STELE_SPACE_COMPACTIONS_TOTAL: IntCounter = metric(
        "stele_space_compactions_total",
        "Times that this member has compacted history to make room.",
    );
    STELE_SPACE_RESERVE_BYTES: IntGauge = metric(
        "stele_space_reserve_bytes",
        "Disk space that this member has allocated ahead, for a full disk.",
    );
    STELE_SPACE_DISK_FULL: IntGauge = metric(
        "stele_space_disk_full",
        "1 while this member cannot refill its disk reserve.",
    );

    // Memory and overload
    STELE_MEMORY_BUDGET_LIMIT_BYTES: IntGaugeVec = metric(
        "stele_memory_budget_limit_bytes",
        "The size of this memory budget.",
    ).by(&["budget"]);
    STELE_MEMORY_BUDGET_USED_BYTES: IntGaugeVec = metric(
        "stele_memory_budget_used_bytes",
        "The reserved part of this memory budget. It is at the limit while a call waits for memory.",
    ).by(&["budget"]);
    STELE_TOO_MANY_REQUESTS_TOTAL: IntCounterVec = metric(
        "stele_too_many_requests_total",
        "Calls that this member has refused with the error 'too many requests'.",
    ).by(&["reason"]);

    // Compares and turns
    STELE_COMPARES_SUCCEEDED_TOTAL: IntCounter = metric(
        "stele_compares_succeeded_total",
        "Writing transactions sent to this member whose compares all held.",
    );
    STELE_COMPARES_FAILED_TOTAL: IntCounter = metric(
        "stele_compares_failed_total",
        "Writing transactions sent to this member in which a compare failed.",
    );
    STELE_TURN_WAITS_TOTAL: IntCounter = metric(
        "stele_turn_waits_total",
        "Swaps that have waited on this member for another client's turn.",
    );
    STELE_TURN_WAIT_SECONDS_TOTAL: Counter = metric(
        "stele_turn_wait_seconds_total",
        "The total time of those waits.",
    );
    STELE_TURNS_EXPIRED_TOTAL: IntCounter = metric(
        "stele_turns_expired_total",
        "Turns that have ended without a win of their client. Every member counts the clients of all members.",
    );

    // The archive
    STELE_ARCHIVE_ENABLED: IntGauge =
        metric("stele_archive_enabled", "1 if this member has --stele-archive, else 0.");
    STELE_ARCHIVE_AGE_SECONDS: Gauge = metric(
        "stele_archive_age_seconds",
        "How far the archive lags behind the cluster. Followers show less than 30 s as 0.",
    );
    STELE_ARCHIVE_WRITTEN_BYTES_TOTAL: IntCounter = metric(
        "stele_archive_written_bytes_total",
        "Bytes of the bases and segments that this member has written to the archive.",
    );
    STELE_ARCHIVE_FAILURES_TOTAL: IntCounter = metric(
        "stele_archive_failures_total",
        "Failed attempts to write, list or expire the archive.",
    );
    STELE_ARCHIVE_FAILING_TASKS: IntGauge = metric(
        "stele_archive_failing_tasks",
        "The archive's tasks, such as a base or a deletion, whose last attempt has failed.",
    );

    // Damage, comparisons and repairs
    STELE_MEMBER_DAMAGED: IntGauge = metric(
        "stele_member_damaged",
        "1 while this member's store or raft log is known to be damaged.",
    );
    STELE_DATA_DIR_REPLACED: IntGauge = metric(
        "stele_data_dir_replaced",
        "1 while the path of the data directory leads to other files than this member uses.",
    );
    STELE_REPAIRS_TOTAL: IntCounterVec = metric(
        "stele_repairs_total",
        "Repairs by this process: of its store, its log, or the whole member under a new id.",
    ).by(&["kind"]);
    STELE_SCRUB_PASSES_TOTAL: IntCounter = metric(
        "stele_scrub_passes_total",
        "Completed passes of the scrub over all files.",
    );
    STELE_SCRUB_BYTES_TOTAL: IntCounter = metric(
        "stele_scrub_bytes_total",
        "Bytes of the store that the scrub has verified file by file.",
    );
    STELE_HASH_COMPARISONS_TOTAL: IntCounter = metric(
        "stele_hash_comparisons_total",
        "Comparisons of all members' hashes that this member has completed, in the scrub period's schedule.",
    );
    STELE_HASH_COMPARISON_OVERDUE_SECONDS: Gauge = metric(
        "stele_hash_comparison_overdue_seconds",
        "For how long a comparison of all members' hashes has been due.",
    );
    STELE_MEMBER_DATA_DIFFERS: IntGaugeVec = metric(
        "stele_member_data_differs",
        "1 for each member whose keys differ from the majority's. The member is `unknown` if no majority agrees.",
    ).by(&["member"]);
    STELE_PEERS_WITH_ANOTHER_HISTORY: IntGauge = metric(
        "stele_peers_with_another_history",
        "The number of members with which this member exchanges no raft message, because their history began differently.",
    );

    // Connections
    STELE_PEER_DIAL_FAILING: IntGaugeVec = metric(
        "stele_peer_dial_failing",
        "1 until this member has succeeded in dialing a peer, even if the peer's own connection works.",
    ).by(&["To"]);
    STELE_CERTIFICATE_EXPIRY_TIMESTAMP_SECONDS: IntGaugeVec = metric(
        "stele_certificate_expiry_timestamp_seconds",
        "When the certificate in this option's file expires, in Unix time.",
    ).by(&["option"]);

    // The process
    STELE_FAULTS_INJECTED_TOTAL: IntCounterVec =
        metric("stele_faults_injected_total", "Faults injected by rules and by chaos.").by(&["action"]);
    STELE_AUDIT_LINES_LOST_TOTAL: IntCounter = metric(
        "stele_audit_lines_lost_total",
        "Lines of the audit log that were lost because its disk was full or slow.",
    );
    STELE_VERSION: IntGaugeVec = metric(
        "stele_version",
        "Always 1; the label is stele's own version.",
    ).by(&["version"]);
}
