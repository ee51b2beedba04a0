#!/usr/bin/env bash
# Makes the sample of the continuous backup's format: a plain and an encrypted archive, each with two
# runs, several bases and a login. NAME.states has revisions and the HashKV that the server had.
#
#   tests/formats/make-archive.sh STELE OUT.tar.gz        needs etcdctl and python3
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
stele=$(realpath "${1:?the binary of stele}") out=$(realpath "${2:?the file to write}")
port=$("$here/../../scripts/free-ports.sh" 2)
export ETCDCTL_ENDPOINTS=http://127.0.0.1:$port
scratch=$(mktemp -d) server=
trap '[[ -z $server ]] || kill "$server"; rm -rf "$scratch"' EXIT
cd "$scratch"
printf 'a%.0s' {1..32} >key

start() {
    "$stele" --data-dir "$name.data" --stele-archive "$name" --log-level error "$@" \
        --listen-client-urls "$ETCDCTL_ENDPOINTS" --advertise-client-urls "$ETCDCTL_ENDPOINTS" \
        --listen-peer-urls "http://127.0.0.1:$((port + 1))" &
    server=$!
    until "$stele" archive list "$name" 2>/dev/null | grep -q 'restores from' &&
        etcdctl member list &>/dev/null; do sleep 0.2; done
}
stop() { kill "$server" && wait "$server" && server=; }
note() {
    etcdctl endpoint hashkv -w json |
        python3 -c 'import json,sys; h=json.load(sys.stdin)[0]["HashKV"]; print(h["header"]["revision"], h["hash"])' \
            >>"$name.states"
}

for name in plain sealed; do
    [[ $name == plain ]] || export ETCD_STELE_ARCHIVE_KEY_FILE=key
    start
    "$stele" quota set few/ --keys 1
    etcdctl put few/1 one --lease "$(etcdctl lease grant 3600 | cut -d' ' -f2)" && note
    etcdctl put few/2 refused && exit 1
    etcdctl put large "$(printf 'x%.0s' {1..5000})" && note
    etcdctl compact 3
    stop
    # A forced start writes a second base.
    start --force-new-cluster
    etcdctl user add root:secret && etcdctl user grant-role root root && etcdctl auth enable
    export ETCDCTL_USER=root:secret
    etcdctl del large && note
    until [[ $("$stele" archive list "$name") == *'2 bases'* ]]; do sleep 0.2; done
    etcdctl put last value && note
    unset ETCDCTL_USER
    stop
done
tar czf "$out" --owner 0 --group 0 plain plain.states sealed sealed.states
