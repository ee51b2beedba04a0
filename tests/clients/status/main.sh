#!/usr/bin/env bash
# Checks the table of `stele status` on a terminal, in a cluster of stele (STELE_SERVER) and the etcd
# in the path: healthy, with a learner, with logins, with a member down, and without a majority.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../check.sh"
source "$here/../../../scripts/servers.sh"
scratch=$(mktemp -d)
use_servers "$scratch" 3
trap 'kill_servers; rm -rf "$scratch"' EXIT

cluster=m0=$(peer_url 0),m1=$(peer_url 1),m2=$(peer_url 2)
ETCDCTL_ENDPOINTS=$(client_url 0)
export ETCDCTL_ENDPOINTS LC_ALL=C.UTF-8

# start MEMBER PROGRAM STATE
start() {
    start_member "$1" "$2" "$cluster" --initial-cluster-state "$3" --bcrypt-cost 4 --quota-backend-bytes 100000000
}

on_terminal() { script -qec "\"\$STELE_SERVER\" status $1" /dev/null </dev/null | tr -d '\r'; }

# shows OPTIONS CODE PATTERN...: checks the exit code and the width, and finds a line for each pattern.
shows() {
    local code=0 pattern
    on_terminal "$1" | tee "$scratch/table" || code=$?
    ((code == $2 && $(wc -L <"$scratch/table") <= 100)) || return 1
    for pattern in "${@:3}"; do
        grep -qE "$pattern" <<<"$(tr -s ' ' <"$scratch/table")" || return 1
    done
}

start 0 etcd new
start 1 etcd new
start 2 "$STELE_SERVER" new
stele="stele $("$STELE_SERVER" version | sed -n 's/^stele version: //p')"
healthy='0 [0-9.]+ [kM]?B of 100 MB none$'
until_ok shows --cluster 0 "^m0 \w+ \w+ etcd 3[0-9.]+ $healthy" "^m2 \w+ \w+ $stele $healthy" \
    ' leader ' ' follower '
until_ok shows '' 0 '^m0 ' 'more members'
pass "a mixed cluster"

contains "a pipe" "$ETCDCTL_ENDPOINTS, " "$("$STELE_SERVER" status)"
contains "-w simple" "$ETCDCTL_ENDPOINTS, " "$(on_terminal '-w simple')"
contains "the variable" "RAFT APPLIED INDEX" "$(ETCDCTL_WRITE_OUT=table on_terminal '')"
pass "etcdctl's formats"

until_ok etcdctl member add m3 --learner --peer-urls "$(peer_url 3)"
until_ok shows --cluster 0 'learner - - - not started$'
cluster+=,m3=$(peer_url 3)
start 3 "$STELE_SERVER" existing
until_ok shows --cluster 0 "^m3 \w+ learner $stele $healthy"
pass "a learner"

until_ok etcdctl user add root:secret
until_ok etcdctl user grant-role root root
until_ok etcdctl auth enable
until_ok shows '--cluster --user root:secret' 0 "^m0 .* $healthy" "^m2 .* $healthy" "^m3 .* $healthy"
until_ok shows '--user root:wrong' 1 ' refused$' 'authentication failed'
until_ok etcdctl --user root:secret auth disable
pass "logins"

stop_server 1 KILL
until_ok shows --cluster 1 '^m1 \w+ - - - - no status$' '^m1: .*refused' "^m2 .* $healthy"
ETCDCTL_ENDPOINTS=127.0.0.1:$(client_port 1),$(client_url 2) until_ok shows '' 1 '^m1 .* no status$' '^m2 '
stop_server 2 KILL
until_ok shows --cluster 1 '^m0 \w+ follower etcd [0-9.]+ - .* no leader$'
pass "members that are down"
echo "status: $passed passed, 0 failed"
