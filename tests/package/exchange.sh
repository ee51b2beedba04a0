#!/usr/bin/env bash
# Checks that one build reads what another has written: a data directory with flushed files and a
# log to replay, and a snapshot. Needs etcdctl on PATH.
#
#   tests/package/exchange.sh WRITER READER
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
source "$repository/scripts/servers.sh"
writer=${1:?the binary that writes}
reader=${2:?the binary that reads}
scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR
ETCDCTL_ENDPOINTS=$(client_url 0)
export ETCDCTL_ENDPOINTS ETCDCTL_COMMAND_TIMEOUT=60s

# RocksDB's checksums and Bloom filters have code for each CPU, which depends on the input's length.
KEY_BYTES=(1 9 17 130 250 1100 2100)
VALUE_BYTES=(0 100 5000 100000)

keys=()

# write PREFIX. The keys have bytes above 127, because C's char is signed on only one of the CPUs.
write() {
    local key_bytes value_bytes key
    for key_bytes in "${KEY_BYTES[@]}"; do
        for value_bytes in "${VALUE_BYTES[@]}"; do
            key=$(printf '%s%0*d%sé' "$1" "$key_bytes" 7 "$value_bytes")
            keys+=("$key")
            etcdctl put --lease "$lease" "$key" "$(head -c $((value_bytes / 2)) /dev/urandom | base64)" >/dev/null
        done
    done
}

# Gets each key by itself too, because a list does not ask the Bloom filters.
contents() {
    local key
    for key in "${keys[@]}"; do etcdctl get "$key"; done
    etcdctl get --prefix '' --rev 10
    etcdctl lease list
    etcdctl endpoint hashkv
}

start_server 0 "$writer"
lease=$(etcdctl lease grant 3600 | cut -d ' ' -f 2)
write a
stop_server 0
[[ -n $(find "$scratch/data0" -name '*.sst') ]]
start_server 0 "$writer"
write é
contents >"$scratch/expected"
etcdctl snapshot save "$scratch/snapshot.db" &>/dev/null
stop_server 0 KILL

start_server 0 "$reader"
contents | cmp - "$scratch/expected"
stop_server 0
pass "the data directory, after a kill"

"$reader" snapshot restore "$scratch/snapshot.db" --bump-revision 0 --data-dir "$scratch/restored"
start_server 0 "$reader" --data-dir "$scratch/restored"
contents | cmp - "$scratch/expected"
pass "the snapshot"
echo "from $writer to $reader: $passed passed, 0 failed"
