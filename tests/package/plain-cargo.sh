#!/usr/bin/env bash
# Checks that plain `cargo run` and `cargo test` work in a fresh clone of the last commit, given the
# compilers. Cargo compiles RocksDB itself here, file by file, so this takes long.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

"$repository/scripts/install-build.sh"
git clone --quiet "$repository" "$scratch/stele"
cd "$scratch/stele"
unset CARGO_TARGET_DIR STELE_BINARY PROTOC
# The usual limit of a login.
ulimit -S -n 1024

cargo build --locked
port=$(scripts/free-ports.sh 2)
client=http://127.0.0.1:$port
cargo run -- --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "http://127.0.0.1:$((port + 1))" --stele-exit-with-parent &
server=$!

# The command waits until the server listens.
put=$(target/debug/stele put key value --endpoints "$client" --dial-timeout 2m --command-timeout 2m)
equals "a put" OK "$put"
kill $server
wait $server || [[ $? == 143 ]]
pass "cargo run serves"

scripts/with-totals.sh cargo test --no-fail-fast
pass "cargo test passes"
