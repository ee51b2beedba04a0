#!/usr/bin/env bash
# Runs `make test` with coverage counters, and lists the lines of the product that never ran.
#
#   tests/coverage/run.sh TARGET_DIRECTORY [OPTIONS OF CARGO TEST]
#
# All processes count, also the servers that a test starts and kills. The list is coverage/never-run.txt in
# the target directory. No percentage is a goal: the run fails only if a test fails, or if the counts of a
# killed server are lost.
#
# LLVM derives some counts from others. So the rest of a function may count as run if a kill or a panic has
# interrupted that function.
set -euo pipefail
target=$(realpath -m "${1:?the target directory}")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source scripts/servers.sh

results=$target/coverage
server=$target/quick/stele
llvm=$(scripts/install-llvm-tools.sh "$target/tools")
export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/coverage/instrument.sh STELE_CASES_PERCENT=${STELE_CASES_PERCENT:-10}
# Another server would count nothing.
unset STELE_BINARY

scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT

# count_in FOLDER: all processes of one executable (%m) share a file, which they map into memory (%c).
count_in() {
    export LLVM_PROFILE_FILE=$1/%m%c.profraw

    # One test runs the server as another user.
    install --directory --mode 755 "$scratch" "$1"
    "$server" --version >/dev/null
    chmod 666 "$1"/*.profraw
}

# export_counts FOLDER EXECUTABLE...: prints how often each line of src ran, in lcov's format.
export_counts() {
    local folder=$1
    shift
    "$llvm/llvm-profdata" merge --sparse --output "$folder/merged" "$folder"/*.profraw
    "$llvm/llvm-cov" export --format lcov --skip-functions --instr-profile "$folder/merged" "${@/#/--object=}" --sources src
}

check_killed_server() {
    count_in "$scratch/killed"
    start_server 0 "$server"
    "$server" put --endpoints "$(client_url 0)" key value >/dev/null
    stop_server 0 KILL

    # Only a server applies a put.
    export_counts "$scratch/killed" "$server" >"$scratch/killed.info"
    if ! awk '/^SF:/ { file = $0 } file ~ /state\/machine\/kv.rs$/ && /^LH:[1-9]/ { found = 1 } END { exit !found }' \
        "$scratch/killed.info"; then
        echo "The counts of a killed server are lost: no line of src/state/machine/kv.rs ran for its put." >&2
        return 1
    fi
    echo "The counts of a killed server are kept."
}

# A selection of unit tests would not build the server.
make --silent test-server
make --silent test OPTIONS="--no-run --message-format json-render-diagnostics $*" >"$scratch/built.json"
mapfile -t executables < <(sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' "$scratch/built.json")
check_killed_server

count_in "$scratch/tests"
status=0
make --no-print-directory test OPTIONS="--no-fail-fast $*" || status=$?

mkdir -p "$results"
export_counts "$scratch/tests" "${executables[@]}" >"$results/lcov.info"
python3 -B tests/coverage/report.py "$results/lcov.info" "$results/never-run.txt"
exit "$status"
