// The response fields that the page reads. Only the type checker uses this file.
// As in protobuf's JSON mapping, fields with default values are missing.

/** A key or value, with one character per byte. Such strings compare like the keys themselves. */
type Bytes = string;
type Base64 = string;
/** A 64-bit integer as a decimal string. */
type Int64 = string;

type KeyValue = {
  key: Base64;
  value?: Base64;
  create_revision?: Int64;
  mod_revision: Int64;
  version?: Int64;
  lease?: Int64;
};
type WatchEvent = { type?: "DELETE"; kv: KeyValue };
type Usage = { keys?: Int64; bytes?: Int64; history_versions?: Int64; history_bytes?: Int64 };
type Growth = { change?: Usage; milliseconds: Int64 };
type TreeChild = { key: Base64; is_prefix?: true; usage?: Usage; growth?: Growth };
type Difference = { key: Base64; is_created?: true; is_deleted?: true };
type SkippedKey = { key: Base64; is_leased?: true };
type RevisionChanges = { revision: Int64; put?: Int64; deleted?: Int64; first_key: Base64 };
type Permission = { permType?: "WRITE" | "READWRITE"; key?: Base64; range_end?: Base64 };
type Member = { ID: Int64; name?: string; clientURLs?: string[]; isLearner?: true };
type RuleStatus = {
  rule: {
    action: string;
    prefix?: Base64;
    method?: string;
    count?: Int64;
    probability?: string;
    milliseconds?: Int64;
    error?: string;
  };
  injected?: Int64;
};
type Session = { user?: string; is_unrestricted?: true; oldest_revision: Int64; revision: Int64; has_faults?: true };
type HotKey = { key: Base64; is_truncated?: true; amount: Int64 };
type Conflict = {
  time: string;
  key: Base64;
  is_truncated?: true;
  is_range?: true;
  target: string;
  operator: string;
  expected?: Int64;
  found?: Int64;
  mod_revision?: Int64;
  revision: Int64;
  user?: string;
  remote?: string;
};

type Responses = {
  "Auth.Authenticate": { token: string };
  "Auth.RoleGet": { perm?: Permission[] };
  "Auth.RoleList": { roles?: string[] };
  "Auth.UserGet": { roles?: string[] };
  "Auth.UserList": { users?: string[] };
  "Console.Changes": { revisions?: RevisionChanges[]; next?: Int64 };
  "Console.Differences": { differences?: Difference[]; next?: Base64 };
  "Console.Fields": { tree?: string };
  "Console.Health": {
    members: { member: Member; is_reachable?: true; applied_index?: Int64; runs_etcd?: true; is_damaged?: true }[];
    stele_version: string;
    requests?: Int64;
    request_microseconds?: Int64;
    has_archive?: true;
    archive_age_seconds?: Int64;
    alarms?: { memberID?: Int64; alarm: string }[];
  };
  "Console.Leases": {
    leases?: { ID: Int64; TTL?: Int64; grantedTTL?: Int64; keys?: Base64[] }[];
    next?: Int64;
    total?: Int64;
  };
  "Console.Locks": { names?: Base64[]; is_incomplete?: true };
  "Console.Restore": {
    put?: Int64;
    deleted?: Int64;
    leased?: Int64;
    changed_meanwhile?: Int64;
    already_restored?: Int64;
    skipped?: SkippedKey[];
    next?: Base64;
  };
  "Console.Search": { keys?: Base64[]; next?: Base64; searched_keys?: Int64 };
  "Console.Session": Session;
  "Console.SlowCalls": {
    calls?: { time: string; method: string; microseconds?: Int64; remote?: string; code: string; steps?: string }[];
  };
  "Console.Versions": { versions?: { revision: Int64; is_deletion?: true }[]; next?: Int64 };
  "Contention.Conflicts": { conflicts?: Conflict[]; succeeded_compares?: Int64; failed_compares?: Int64 };
  "Contention.HotKeys": { by_writes?: HotKey[]; by_bytes?: HotKey[]; by_failed_compares?: HotKey[] };
  "Faults.ListRules": { rules?: RuleStatus[] };
  "KV.Range": { kvs?: KeyValue[]; count?: Int64 };
  "KV.Txn": { succeeded?: true; responses?: { response_range?: { kvs?: KeyValue[] } }[] };
  "Lease.LeaseTimeToLive": { TTL?: Int64 };
  "Maintenance.Snapshot": { blob?: Base64 };
  "Maintenance.Status": {
    header: { cluster_id: Int64; member_id: Int64; revision: Int64 };
    version: string;
    leader?: Int64;
    raftTerm?: Int64;
    dbSize?: Int64;
    errors?: string[];
  };
  "Space.Capacity": {
    used_bytes?: Int64;
    limit_bytes?: Int64;
    disk_free_bytes?: Int64;
    alarms?: { memberID?: Int64; alarm: string }[];
  };
  "Space.Children": { header: { revision: Int64 }; children?: TreeChild[]; next?: Base64 };
  "Space.QuotaList": { quotas?: { quota: { prefix?: Base64; max_keys?: Int64; max_bytes?: Int64 } }[] };
  "Space.Usage": { header: { revision: Int64 }; usage?: Usage; growth?: Growth };
  "Space.WriteRateList": { rates?: { prefix?: Base64; bytes_per_second: Int64 }[] };
  "Watch.Watch": {
    header: { revision: Int64 };
    created?: true;
    events?: WatchEvent[];
    fragment?: true;
    canceled?: true;
    cancel_reason?: string;
    compact_revision?: Int64;
  };
};
