#!/usr/bin/env bash
# Asks a real Prometheus the query of the dashboard's panel "Archive", about two clusters of one member.
# The panel may say "current" only while every cluster has a current archive.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
source scripts/servers.sh
source scripts/apt.sh
command -v jq >/dev/null || install_packages jq
tools=$(scripts/install-prometheus.sh)/usr/bin
scratch=$(mktemp -d)
use_servers "$scratch" 2
finish() {
    (($? == 0)) || tail -n 20 "$scratch"/log* >&2
    kill_servers
    rm -rf "$scratch"
}
trap finish EXIT

panel() { jq -er ".panels[] | select(.title == \"Archive\") | $1" docker/monitoring/dashboard.json; }
value_of() { "$tools/promtool" query instant --format json "$(client_url 0)" "$1" | jq -er '.[].value[1]'; }
has_value() { [[ $(value_of "$1") == "$2" ]]; }

# says WHEN TEXT CONDITION: waits until the query CONDITION gives 1, and then checks the panel.
says() {
    local value
    until_ok has_value "$3" 1
    value=$(value_of "$(panel '.targets[0].expr')")
    equals "the panel $1" "$2" "$(panel ".fieldConfig.defaults.mappings[0].options[\"$value\"] | .color + \": \" + .text")"
    pass "the panel $1: $2"
}
GOOD='green: current'
BAD='red: none, or behind'

# Prometheus takes the place of server 0.
cat >"$scratch/prometheus.json" <<END
{ "global": { "scrape_interval": "1s" },
  "scrape_configs": [{ "job_name": "first", "static_configs": [{ "targets": ["127.0.0.1:$(client_port 1)"] }] },
                     { "job_name": "second", "static_configs": [{ "targets": ["127.0.0.1:$(client_port 2)"] }] }] }
END
printf '%s\n' "$tools/prometheus" --config.file "$scratch/prometheus.json" --storage.tsdb.path "$scratch/series" \
    --web.listen-address "127.0.0.1:$(client_port 0)" >"$scratch/command0"
launch 0
says 'without a member' "$BAD" 'count(up == 0) == bool 2'

start_server 1 "$STELE_SERVER"
says 'without an archive' "$BAD" 'etcd_server_is_leader{job="first"}'

start_server 2 "$STELE_SERVER" --stele-archive "$scratch/archive"
says 'while one of two clusters has an archive' "$BAD" 'etcd_server_is_leader{job="second"}'

stop_server 1
says 'with an archive' "$GOOD" 'absent(etcd_server_is_leader{job="first"}) * on () etcd_server_is_leader'

mv "$scratch/archive" "$scratch/unmounted"
ETCDCTL_ENDPOINTS=$(client_url 2) etcdctl put not archived >/dev/null
says 'with an archive that is behind' "$BAD" 'stele_archive_age_seconds > bool 60'
