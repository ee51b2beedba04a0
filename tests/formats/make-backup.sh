#!/usr/bin/env bash
# Creates the directory that `etcdctl backup --with-v3` makes of a member of etcd 3.4. It has the
# keys k1 to k5, and a key of the v2 API that is only in the log.
#
#   tests/formats/make-backup.sh BINARY [PORT]
#
# Needs curl, and etcdctl 3.4 beside BINARY. The ports PORT and PORT + 1 must be free.
set -euo pipefail
# shellcheck source=tests/formats/archive.sh
source "$(dirname "$0")/archive.sh"
port=${2:-22379}
url=http://127.0.0.1:$port

"$binary" --data-dir old --enable-v2 --{listen,advertise}-client-urls="$url" \
    --listen-peer-urls "http://127.0.0.1:$((port + 1))" &
server=$!
for n in {1..5}; do
    "${binary}ctl" --endpoints "$url" --{dial,command}-timeout=60s put "k$n" value
done
curl --fail --noproxy '*' --request PUT --data value=1 "$url/v2/keys/old"
kill "$server"
# Ignore the exit status after the signal.
wait "$server" || true
ETCDCTL_API=2 "${binary}ctl" backup --with-v3 --data-dir old --backup-dir data
archive "$(release data)-backup" data
