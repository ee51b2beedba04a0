#!/usr/bin/env bash
# Runs the blocks of docs/operate/runbooks.md on three local members. A folder stands in for each
# machine, and functions for sudo and systemctl. stele and etcdctl must be in the path.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
cd "$repository"
source tests/clients/check.sh
source tests/support/page.sh
server=$(realpath "$STELE_SERVER")
first=$(scripts/free-ports.sh 7)
tools=$(scripts/install-prometheus.sh)/usr/bin
scratch=$(mktemp -d)
finish() {
    (($? == 0)) || tail -n 20 "$scratch"/m?/log >&2
    jobs -p | xargs --no-run-if-empty kill -9 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$scratch"
}
trap finish EXIT
cd "$scratch"

client_url() { echo "http://127.0.0.1:$((first + $1 - 1))"; }
peer_url() { echo "http://127.0.0.1:$((first + $1 + 2))"; }
pids=()
restore_tool=stele
sudo() { "$@"; }
# Acts on the member whose number is in $machine.
systemctl() {
    local options
    if [[ $1 == stop || $1 == restart ]]; then
        kill "${pids[machine]}"
        wait "${pids[machine]}"
    fi
    if [[ $1 != stop ]]; then
        mapfile -t options <"m$machine/options"
        env "${options[@]}" "$server" &>>"m$machine/log" &
        pids[machine]=$!
    fi
}

# step BLOCK MACHINE...: runs that block of the section $runbook on each machine.
step() {
    local commands machine peer
    for machine in "${@:2}"; do
        commands=$(code_block "$repository/docs/operate/runbooks.md" "$runbook" "$1")
        commands=${commands/name=m1 url=http:\/\/10.0.0.1/name=m$machine url=http://10.0.0.$machine}
        commands=${commands//\/var\/lib/$scratch/m$machine}
        commands=${commands//\/etc\/default\/stele/m$machine/options}
        commands=${commands//stele snapshot restore/$restore_tool snapshot restore}
        for peer in 1 2 3; do
            commands=${commands//http:\/\/10.0.0.$peer:2380/$(peer_url "$peer")}
            commands=${commands//http:\/\/10.0.0.$peer:2379/$(client_url "$peer")}
        done
        eval "$commands"
    done
}

await() {
    local deadline=$((SECONDS + 120))
    until "$@" &>last; do
        ((SECONDS < deadline)) || { echo "still failing: $*: $(<last)" >&2 && exit 1; }
        sleep 0.5
    done
}
all_serve() {
    local member
    for member in 1 2 3; do
        ETCDCTL_ENDPOINTS=$(client_url "$member") stele get kept || return
    done
}
# The page says to repeat a membership change that comes too early.
etcdctl() {
    if [[ $1 == member && $2 != list ]]; then await command etcdctl "$@"; else command etcdctl "$@"; fi
}
has_no_alarm() { [[ -z $(step 5 1) ]] && stele put probe ok; }

# fill KEYS: writes to that many keys in turn, until the store is full.
fill() {
    local count
    for ((count = 0; count < 100; count++)); do
        head -c 200000 /dev/urandom | stele put "/runaway/$((count % $1))" &>last || break
    done
    contains 'the last put' 'database space exceeded' "$(<last)"
    contains 'the alarms' NOSPACE "$(step 5 1)"
}

for machine in 1 2 3; do
    # systemd makes the data directory of a dynamic user a link too.
    mkdir -p "m$machine/private"
    ln -s private "m$machine/stele"
    cat >"m$machine/options" <<END
ETCD_NAME=m$machine
ETCD_DATA_DIR=$scratch/m$machine/stele
ETCD_LISTEN_CLIENT_URLS=$(client_url "$machine")
ETCD_ADVERTISE_CLIENT_URLS=$(client_url "$machine")
ETCD_LISTEN_PEER_URLS=$(peer_url "$machine")
ETCD_INITIAL_ADVERTISE_PEER_URLS=$(peer_url "$machine")
ETCD_INITIAL_CLUSTER=m1=$(peer_url 1),m2=$(peer_url 2),m3=$(peer_url 3)
ETCD_QUOTA_BACKEND_BYTES=4MB
ETCD_STELE_SCRUB_PERIOD=2s
END
    systemctl start
done
ETCDCTL_ENDPOINTS=$(client_url 1)
export ETCDCTL_ENDPOINTS
await all_serve
stele put kept saved
stele snapshot save backup.db

runbook='Replace a member'
step 1 3
step 2 1
step 3 3
await all_serve
step 4 1
equals 'started members' 3 "$(etcdctl member list | grep -c ', started,')"
pass "$runbook"

runbook='Clear a full store'
fill 100
step 1 1
step 2 1
step 3 1
await has_no_alarm
fill 1
step 3 1
await has_no_alarm
fill 100
for member in 1 2 3; do
    step 4 "$member"
    await all_serve
done
await has_no_alarm
pass "$runbook"

runbook='Restore a cluster'
stele put kept lost
step 1 1
step 2 1 2 3
step 3 1 2 3
step 4 1 2 3
await all_serve
step 5 1
equals 'the restored keys' $'kept\nsaved' "$(stele get '' --prefix)"
pass "$runbook"
equals 'findings in healthy clusters' '' "$(grep 'data inconsistency' m?/log || true)"

# Saves two files that have another value at the same revision.
for value in right wrong; do
    step 2 1 2 3
    step 3 1 2 3
    step 4 1 2 3
    await all_serve
    stele put kept $value
    stele snapshot save $value.db
done
# restore_differently: restores m3 from another file than its peers. No member runs afterwards.
restore_differently() {
    local runbook='Restore a cluster'
    step 2 1 2 3
    cp right.db backup.db
    step 3 1 2
    cp wrong.db backup.db
    step 3 3
}

monitor=127.0.0.1:$((first + 6))
cat >prometheus.json <<END
{ "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
  "rule_files": ["$repository/docker/monitoring/alerts.yaml"],
  "scrape_configs": [{ "job_name": "etcd", "static_configs": [{ "targets":
      ["127.0.0.1:$first", "127.0.0.1:$((first + 1))", "127.0.0.1:$((first + 2))"] }] }] }
END
"$tools/prometheus" --config.file prometheus.json --storage.tsdb.path series --web.listen-address "$monitor" &>prometheus.log &
# firing ALERT [TEXT]: whether the alert fires with this text in its labels. Without a text, whether it is silent.
firing() {
    local alerts
    alerts=$("$tools/promtool" query instant "http://$monitor" "ALERTS{alertname=\"$1\", alertstate=\"firing\"}") || return
    echo "$alerts"
    if (($# == 1)); then [[ -z $alerts ]]; else [[ $alerts == *"$2"* && $alerts != *$'\n'* ]]; fi
}
value_of_m3() { ETCDCTL_ENDPOINTS=$(client_url 3) stele get kept; }

restore_differently
runbook='Restore a cluster' step 4 1 2 3
await firing SteleTwoHistories 'job="etcd"'
stele put written meanwhile
runbook='Replace a member'
step 1 3
step 2 1
step 3 3
await all_serve
step 4 1
await firing SteleTwoHistories
equals 'the value of m3' $'kept\nright' "$(value_of_m3)"
pass 'Members have different histories'

# etcdutl records no history id, so these members form one cluster. m3 may not repair itself yet.
echo ETCD_STELE_MAX_REPAIRS=0 >>m3/options
restore_tool=etcdutl
restore_differently
# An import is refused if a running peer has other keys, so each member imports alone.
for machine in 1 2 3; do
    systemctl start
    await test -d "m$machine/stele/member.before-stele"
    systemctl stop
done
runbook='Restore a cluster' step 4 1 2 3
runbook="A member's data differs"
await grep 'this member is damaged' m3/log
await firing SteleMemberDataDiffers "member=\"$(etcdctl member list | grep ', m3,' | cut -d , -f 1)\""
fails_with 'a read of the wrong value' 'serves nothing' value_of_m3

sed -i /ETCD_STELE_MAX_REPAIRS/d m3/options
machine=3 systemctl restart
await all_serve
await step 1 1
await firing SteleMemberDataDiffers
equals 'the value of m3' $'kept\nright' "$(value_of_m3)"
pass "$runbook"
