#!/usr/bin/env bash
# Tests what tests/package/production.sh leaves out of docs/operate/runbooks.md: a cluster without
# `auto`, and the alerts that lead to a runbook. A folder stands in for each machine, and a function
# for systemctl. stele, etcdctl and etcdutl must be in the path.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/pages/steps.sh
WITHOUT_AUTO='Clusters without `auto`'
STELE_SERVER=$(realpath "$STELE_SERVER")
tools=$(scripts/install-prometheus.sh)/usr/bin
scratch=$(mktemp -d)
use_servers "$scratch" 3
finish() {
    (($? == 0)) || tail -n 20 "$scratch"/log* >&2
    kill_servers
    rm -rf "$scratch"
}
trap finish EXIT

home() { echo "$scratch/m$1"; }

# on MACHINE COMMANDS: uses a new shell, so that a failed command ends it even inside `until_ok`.
on() {
    local commands=$2 path
    for path in /var/lib /etc/default /etc/stele; do commands=${commands//$path/$(home "$1")$path}; done
    commands=${commands//https:\/\/10.0.0.3:2380/$(peer_url 3)}
    machine=$1 servers=$scratch bash -eo pipefail -c "source scripts/servers.sh; cd '$(home "$1")'; $commands"
}

systemctl() {
    local options
    if [[ $1 == stop || $1 == restart ]]; then stop_server "$machine"; fi
    if [[ $1 != stop ]]; then
        mapfile -t options <etc/default/stele
        printf '%s\n' env "${options[@]}" "$STELE_SERVER" >"$servers/command$machine"
        launch "$machine"
    fi
}
export -f systemctl

replace_m3() {
    step 'Replace a member' 1 3
    # The page says to repeat a change of members that comes too early.
    until_ok step 'Remove a member' 2 1
    until_ok step "$WITHOUT_AUTO" 1 1
    step "$WITHOUT_AUTO" 2 3
    until_ok has_value "$1" 1 2 3
    step 'Replace a member' 3 3
}

# alerts NAME: prints the firing alerts with this name.
alerts() { "$tools/promtool" query instant "$(client_url 0)" "ALERTS{alertname=\"$1\", alertstate=\"firing\"}"; }
# fires NAME LABEL: whether exactly one such alert fires, and has this label.
fires() { local found && found=$(alerts "$1") && echo "$found" && [[ $found == *"$2"* && $found != *$'\n'* ]]; }
is_silent() { local found && found=$(alerts "$1") && echo "$found" && [[ -z $found ]]; }
refuses_reads() { connected "$1" '! stele get kept 2>&1' | grep 'serves nothing'; }

save_two_backups
for machine in 1 2 3; do
    mkdir -p "$(home $machine)"/{etc/default,etc/stele,var/lib/private}
    # systemd makes the data directory of a dynamic user a link too.
    ln -s private "$(home $machine)/var/lib/stele"
    echo "export ETCDCTL_ENDPOINTS=$(client_url $machine)" >"$(home $machine)/etc/stele/root.sh"
    cat >"$(home $machine)/etc/default/stele" <<END
ETCD_NAME=m$machine
ETCD_DATA_DIR=$(home $machine)/var/lib/stele
ETCD_LISTEN_CLIENT_URLS=$(client_url $machine)
ETCD_ADVERTISE_CLIENT_URLS=$(client_url $machine)
ETCD_LISTEN_PEER_URLS=$(peer_url $machine)
ETCD_INITIAL_ADVERTISE_PEER_URLS=$(peer_url $machine)
ETCD_INITIAL_CLUSTER=m1=$(peer_url 1),m2=$(peer_url 2),m3=$(peer_url 3)
ETCD_STELE_SCRUB_PERIOD=2s
END
    on $machine 'systemctl start stele'
done
until_ok connected 1 'stele put kept first'
until_ok has_value first 1 2 3

former=$(member_id 3)
replace_m3 first
[[ $(member_id 3) != "$former" ]]
pass 'Replace a member, without auto'

step 'Restore a cluster' 2 1 2 3
for machine in 1 2 3; do cp "$scratch/right.db" "$(home $machine)/backup.db"; done
step "$WITHOUT_AUTO" 3 1 2 3
step 'Restore a cluster' 4 1 2 3
until_ok has_value right 1 2 3
step 'Restore a cluster' 5 1
equals 'findings in healthy clusters' '' "$(grep 'data inconsistency' "$scratch"/log? || true)"
pass 'Restore a cluster, without auto'

# Prometheus takes the place of server 0.
cat >"$scratch/prometheus.json" <<END
{ "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
  "rule_files": ["$PWD/docker/monitoring/alerts.yaml"],
  "scrape_configs": [{ "job_name": "etcd", "static_configs": [{ "targets":
      ["127.0.0.1:$(client_port 1)", "127.0.0.1:$(client_port 2)", "127.0.0.1:$(client_port 3)"] }] }] }
END
printf '%s\n' "$tools/prometheus" --config.file "$scratch/prometheus.json" --storage.tsdb.path "$scratch/series" \
    --web.listen-address "127.0.0.1:$(client_port 0)" >"$scratch/command0"
launch 0

start_with_two_histories
until_ok fires SteleTwoHistories 'job="etcd"'
until_ok connected 1 'stele put written meanwhile'
replace_m3 right
until_ok is_silent SteleTwoHistories
pass 'Members have different histories'

# m3 may not repair itself until the alert has been seen.
on 3 'echo ETCD_STELE_MAX_REPAIRS=0 >>/etc/default/stele'
start_with_different_data
until_ok grep 'this member is damaged' "$scratch/log3"
until_ok member_id 3
until_ok fires SteleMemberDataDiffers "member=\"$(member_id 3)\""
until_ok refuses_reads 3

on 3 'sed -i /ETCD_STELE_MAX_REPAIRS/d /etc/default/stele; systemctl restart stele'
until_ok has_value right 1 2 3
until_ok step "A member's data differs" 1 1
until_ok is_silent SteleMemberDataDiffers
pass "A member's data differs"
