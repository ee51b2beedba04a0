#!/usr/bin/env bash
# Fills the disk of a server. It must stop and name the cause, do the same at the next start,
# and have every acknowledged key once there is room. The disk is a tmpfs in a private namespace.
set -euo pipefail
[[ ${1:-} == inside ]] || exec unshare --map-root-user --mount "$0" inside
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../check.sh"
scratch=$(mktemp -d)
disk=$scratch/disk
mkdir "$disk"
mount -t tmpfs -o size=20m tmpfs "$disk"
trap 'jobs -pr | xargs --no-run-if-empty kill -9; umount --lazy "$disk"; rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2; tail "$scratch/log" >&2' ERR

port=$("$here/../../../scripts/free-ports.sh" 2)
export ETCDCTL_ENDPOINTS=http://127.0.0.1:$port
start() {
    timeout 300 "$STELE_SERVER" --data-dir "$disk/data" --listen-peer-urls "http://127.0.0.1:$((port + 1))" \
        --{listen,advertise}-client-urls="$ETCDCTL_ENDPOINTS" 2>"$scratch/log" &
}
expect_full_disk() {
    local code=0
    wait $! || code=$?
    equals "the exit code" 1 "$code"
    equals "messages about the disk" 1 "$(grep -c "the disk of $disk/data is full" "$scratch/log")"
    pass "$1"
}

start
etcdctl get key >/dev/null
written=0
while head -c 700000 /dev/urandom | base64 | etcdctl put "key$written" &>/dev/null; do
    written=$((written + 1))
done
expect_full_disk "the disk fills"

# Ends with an error when the last block is taken.
cat /dev/zero >"$disk/rest" 2>/dev/null || true
start
expect_full_disk "a start on a full disk"

mount -o remount,size=200m "$disk"
start
((written > 0 && $(etcdctl get --prefix key --keys-only | grep -c key) >= written))
kill $!
wait $!
pass "a start with room"
echo "full disk: $passed steps passed"
