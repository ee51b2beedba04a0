#!/usr/bin/env bash
# Creates the data directories of three members that were killed in different states:
#
#   m1  a deposed leader, whose log ends with the put of `lost` that no other member has
#   m2  up to date
#   m3  has the same log as m2, but an older database. It joined as a learner, and the
#       databases of etcd 3.5.1 to 3.5.19 miss its promotion
#
#   tests/formats/make-cluster.sh BINARY [PORT]
#
# Needs etcdctl, and the ports PORT + 1 to PORT + 3 must be free. Peers use Unix sockets in the
# working directory, so the archive does not depend on any port.
set -euo pipefail
# shellcheck source=tests/formats/archive.sh
source "$(dirname "$0")/archive.sh"
port=${2:-22379}
servers=()

ask() { etcdctl --endpoints "127.0.0.1:$((port + $1))" --{dial,command}-timeout=20s "${@:2}"; }
field() { ask "$1" endpoint status -w fields | awk -v name="\"$2\"" '$1 == name { print $3 }'; }

start() {
    local n
    for n; do
        "$binary" --name "m$n" --data-dir "m$n" --log-level error \
            --{listen,advertise}-client-urls="http://127.0.0.1:$((port + n))" \
            --{listen,initial-advertise}-peer-urls="unix://m$n:1" \
            --initial-cluster "$cluster" --initial-cluster-state "$state" \
            --strict-reconfig-check=false &
        servers[n]=$!
    done
    for n; do ask "$n" get any --consistency s; done
}

stop() {
    local n
    for n in "${@:2}"; do
        kill "-$1" "${servers[n]}"
        # Ignore the exit status of the killed process.
        wait "${servers[n]}" || true
    done
}

cluster=m1=unix://m1:1,m2=unix://m2:1 state=new
start 1 2
learner=$(ask 1 member add m3 --learner --peer-urls unix://m3:1 | awk '/^Member/ { print $2 }')
cluster+=,m3=unix://m3:1 state=existing
start 3
for _ in {1..20}; do
    if ask 1 member promote "$learner"; then break; fi
    sleep 1
done
release=$(release m1)
for n in 2 3; do
    if [[ $(field "$n" MemberID) == "$(field "$n" Leader)" ]]; then
        ask "$n" move-leader "$(printf %x "$(field 1 MemberID)")"
    fi
done
ask 1 put before old-leader
# etcd saves its database every 100 ms.
sleep 1
stop KILL 2 3
# Without a majority the put times out.
if ask 1 put lost never-acknowledged --command-timeout 500ms; then exit 1; fi
stop KILL 1
grep -rq never-acknowledged m1

[[ $release != etcd-* ]] || cp m3/member/snap/db old.db
start 2 3
ask 2 put leased "$(printf 'large%.0s' {1..1000})" --lease "$(ask 2 lease grant 100000 | awk '{ print $2 }')"
ask 2 del before
ask 2 put after new-leader
ask 2 endpoint hashkv -w json > hash.json
stop KILL 3
stop TERM 2
[[ $release != etcd-* ]] || mv old.db m3/member/snap/db
archive "$release-cluster" m1 m2 m3 hash.json
