#!/usr/bin/env bash
# Creates the test data for one release: a small data directory, and that release's responses to
# queries on the data. The server is killed at the end, so its last writes are only in the raft log.
#
#   tests/formats/make.sh BINARY [PORT]
#
# Writes format-N.tar.gz or etcd-3.N.tar.gz in archives/. Needs etcdctl, and the ports PORT
# and PORT + 1 must be free. Format 1 was made by commit 8693963, format 2 by a4abc92.
set -euo pipefail
# shellcheck source=tests/formats/archive.sh
source "$(dirname "$0")/archive.sh"
port=${2:-22379}
url=http://127.0.0.1:$port

ask() { etcdctl --endpoints "$url" "$@"; }
tell() { ask "$@" > /dev/null; }
revision() { ask get any -w fields | awk '/"Revision"/ { print $3 }'; }
grant() { ask lease grant 100000 | awk '{ print $2 }'; }
add_learner() { ask member add learner --learner --peer-urls "$@" | awk '/^Member/ { print $2 }'; }
large() { printf "$1%.0s" {1..1000}; }

start() {
    "$binary" --name test --data-dir "$work/data" --log-level error --bcrypt-cost 4 "$@" \
        --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "http://127.0.0.1:$((port + 1))" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((port + 1))" \
        --initial-cluster "test=http://127.0.0.1:$((port + 1))" &
    server=$!
    tell --dial-timeout 60s --command-timeout 60s get any
}

stop() {
    kill "-$1" "$server"
    # Ignore the exit status of the killed process.
    wait "$server" || true
}

# Makes every kind of change, both to new keys under $1 and to keys that earlier rounds wrote.
write() {
    local lease
    { echo; printf "put $1/small/%03d $1\\n" {1..100}; printf '\n\n'; } | tell txn
    tell del --prefix "$1/small/01"
    tell put "$1/small/015" again
    tell put "$1/large" "$(large "$1")"
    tell del recreated
    tell put recreated "$(large "$1")"
    tell put overwritten "$(large "$1")"
    tell put "$1/leased" "$(large "$1")" --lease "$(grant)"
    lease=$(grant)
    tell put "$1/revoked" gone --lease "$lease"
    tell lease revoke "$lease"
}

start --snapshot-count 12
release=$(release data)
[[ $release != etcd-* ]] || tell member remove "$(add_learner unix://removed:1)"
write compacted
compacted=$(revision)
write flushed
tell compact --physical "$compacted"
# The release that wrote format 1 does not support users.
if [[ $release != format-1 ]]; then
    tell user add root:secret
    tell user grant-role root root
    tell role add reader
    tell role grant-permission reader read overwritten
fi
if [[ $release == etcd-* ]]; then
    learner=$(add_learner unix://first:1)
fi
stop TERM
# etcd saves its database so often that the kill would leave few writes to replay from the log. To
# leave more, copy the database here and put this older copy back at the end.
[[ $release != etcd-* ]] || cp data/member/snap/db old.db

start
write unflushed
ask get --prefix '' -w json > "$work/present.json"
ask get --prefix '' --rev "$compacted" -w json > "$work/past.json"
ask endpoint hashkv -w json > "$work/hash.json"
if [[ $release != format-1 ]]; then
    tell user add alice:secret
    tell user grant-role alice reader
    tell auth enable
fi
if [[ $release == etcd-* ]]; then
    if tell --user alice:secret put denied value; then exit 1; fi
    export ETCDCTL_USER=root:secret
    tell member remove "$learner"
    add_learner unix://second:1 > /dev/null
    # These three permissions start at the same key, and etcd stores all of them.
    tell role grant-permission reader read a b
    tell role grant-permission reader write a c
    tell role grant-permission reader read a c
    ask role get reader -w json > role.json
    ask member list -w json > members.json
fi
stop KILL
[[ $release != etcd-* ]] || mv old.db data/member/snap/db
archive "$release" data ./*.json
