#!/usr/bin/env bash
# Runs the alerts of etcd's monitoring mixin against three members. A healthy cluster under load
# must raise none, and each fault must raise the same alerts as with real etcd (STELE_SERVER=etcd).
#
# stele's own alerts in docker/monitoring are checked too: space, certificates, damage and the archive.
# dashboard.sh checks what the dashboard says about the archive.
#
# An alert normally fires after some minutes; here it counts as soon as its condition is true. We
# skip the latency alerts, which a busy machine would trigger, and the four-hour growth forecast.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../check.sh"
source "$here/../../../scripts/servers.sh"
LEFT_OUT='Slow|Durations|ExcessiveDatabaseGrowth|Stele'
tools=$("$here/../../../scripts/install-prometheus.sh")
scratch=$(mktemp -d)
use_servers "$scratch" 3
finish() {
    local code=$?
    kill_servers
    if ((code != 0)); then tail -n 20 "$scratch"/log* >&2; fi
    rm -rf "$scratch"
}
trap finish EXIT

promtool=$tools/usr/bin/promtool
"$promtool" test rules "$here"/*.yaml >&2
version=$(sed -n 's/^\tgo.etcd.io\/etcd\/v3 \(v[0-9.]*\).*/\1/p' "$here/../../reference/go.mod")
mixin=$(go mod download -json "go.etcd.io/etcd/v3@$version" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')/contrib/mixin
LD_LIBRARY_PATH=$(dirname "$tools"/usr/lib/*/libjsonnet.so.0) "$tools/usr/bin/jsonnet" --jpath "$mixin" \
    --exec "((import 'config.libsonnet') + (import 'alerts/alerts.libsonnet') +
        { _config+:: { scrape_interval_seconds: 1 } }).prometheusAlerts" >"$scratch/mixin.json"

# Prometheus takes the place of server 0.
monitor=$(client_url 0)
cluster=m1=$(peer_url 1),m2=$(peer_url 2),m3=$(peer_url 3)
for member in 1 2 3; do
    start_member $member "$STELE_SERVER" "$cluster" --quota-backend-bytes 60000000 --election-timeout 2500
done

query() { "$promtool" query instant "$monitor" "$1"; }
# The names of the alerts whose condition is true, in one line.
alerts() {
    query "count by (alertname) (ALERTS)" | sed -nE "/$LEFT_OUT/d; s/.*alertname=\"([^\"]*)\".*/\1/p" |
        sort | xargs
}
# says WHEN ALERT...: waits up to two minutes until exactly these alerts are active.
says() {
    local deadline=$((SECONDS + 120)) seen
    until seen=$(alerts) && [[ $seen == "${*:2}" ]]; do
        ((SECONDS < deadline)) || equals "alerts $1" "${*:2}" "$seen"
        sleep 1
    done
    pass "alerts $1: ${*:2}"
}

export ETCDCTL_ENDPOINTS
ETCDCTL_ENDPOINTS=$(client_url 1),$(client_url 2),$(client_url 3)
until_ok etcdctl endpoint health
# Start Prometheus only now, so that it does not count the requests that failed during startup.
cat >"$scratch/prometheus.json" <<END
{ "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
  "rule_files": ["mixin.json", "$here/../../../docker/monitoring/alerts.yaml"],
  "scrape_configs": [{ "job_name": "etcd", "static_configs": [{ "targets":
      ["127.0.0.1:$(client_port 1)", "127.0.0.1:$(client_port 2)", "127.0.0.1:$(client_port 3)"] }] }] }
END
"$tools/usr/bin/prometheus" --config.file "$scratch/prometheus.json" --storage.tsdb.path "$scratch/monitor" \
    --web.listen-address "${monitor#http://}" >"$scratch/log" 2>&1 &
echo $! >"$scratch/pid0"
disown
until query 'sum(up)' 2>/dev/null | grep --quiet '=> 3 '; do sleep 0.5; done
# Keep the members busy for several scrapes.
for _ in {1..30}; do
    etcdctl put a "$RANDOM" >/dev/null
    etcdctl get a >/dev/null
    sleep 0.5
done
says 'of a cluster that is well'
near_limit() { query 'ALERTS{alertname="SteleQuotaNear"}' | grep --count SteleQuotaNear || true; }
equals 'members near their limit at first' 0 "$(near_limit)"
is_stele() { [[ $(query stele_space_limit_bytes) == *'=>'* ]]; }
if is_stele; then
    "$here/dashboard.sh"
    # damage.yaml assumes that these series exist before any damage.
    contains 'sound members' '=> 3 ' "$(query 'count(stele_member_damaged == 0)')"
    contains 'three kinds of repair on each member' '=> 9 ' \
        "$(query 'count(stele_repairs_total == 0 and ignoring (kind) process_start_time_seconds)')"
fi

head -c 1000000 /dev/urandom >"$scratch/value"
number=0
while etcdctl put "fill$number" <"$scratch/value" >/dev/null 2>&1; do number=$((number + 1)); done
# Keep sending puts, so that Prometheus sees each member refuse requests in several scrapes.
for _ in {1..12}; do
    if etcdctl put more 1 >/dev/null 2>&1; then exit 1; fi
    sleep 0.3
done
says 'without space' etcdDatabaseQuotaLowSpace etcdHighNumberOfFailedGRPCRequests
if is_stele; then
    equals 'members near their limit' 3 "$(near_limit)"
fi

stop_server 3 KILL
says 'with a member down' etcdDatabaseQuotaLowSpace etcdHighNumberOfFailedGRPCRequests etcdMembersDown
stop_server 2 KILL
says 'without a majority' etcdDatabaseQuotaLowSpace etcdHighNumberOfFailedGRPCRequests \
    etcdInsufficientMembers etcdMembersDown etcdNoLeader
echo "alerts: $passed as of etcd"
