#!/usr/bin/env bash
# Checks that plain `cargo run` and `cargo test` work in a fresh clone of the last commit, given the
# compilers. Cargo compiles RocksDB itself here, file by file, so this takes long.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
source "$repository/scripts/servers.sh"
scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT

"$repository/scripts/install-build.sh"
git clone --quiet "$repository" "$scratch/stele"
cd "$scratch/stele"
unset CARGO_TARGET_DIR STELE_BINARY PROTOC
# The usual limit of a login.
ulimit -S -n 1024

cargo_run() { exec cargo run -- "$@"; }

# The build takes longer than a start may.
cargo build --locked
start_server 0 cargo_run
put=$(target/debug/stele put key value --endpoints "$(client_url 0)")
equals "a put" OK "$put"
stop_server 0
pass "cargo run serves"

scripts/with-totals.sh cargo test --no-fail-fast
pass "cargo test passes"
