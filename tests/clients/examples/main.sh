#!/usr/bin/env bash
# Runs the programs of examples/, which are built in the given directory:
#
# 1. All of them against the server of tests/clients/run.sh. The naive clients pass here too.
# 2. The race for a quota, on three members without and with turns.
# 3. Each naive client under its rule, where it must fail, and its correct form, which must pass.
# 4. All of them under --stele-chaos, for STELE_SEEDS seeds from STELE_SEED on (both 1 by default).
#
# etcd injects no faults, so it gets only the first step.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/clients/check.sh
source "$here/../check.sh"
programs=${1:?the directory of the built examples}
seeds=${STELE_SEEDS:-1}
if ! [[ $seeds =~ ^[1-9][0-9]*$ ]]; then
    echo "STELE_SEEDS is '$seeds', but must be a number of seeds, such as 20" >&2
    exit 2
fi

for program in "$programs"/*; do "$program"; done
for name in double-count stale-cache two-holders; do "$programs/$name" --naive; done
if [[ $("$STELE_SERVER" --help 2>&1) != *--stele-* ]]; then
    echo "skipped the faults: $STELE_SERVER is not stele"
    exit 0
fi

# race OPTION...: prints the race's table, and then how many swaps have waited on each member.
race() {
    "$STELE_SERVER" dev --members 3 --port 0 "$@" -- bash -euo pipefail -c '
        "$0" --race 1s
        for url in ${ETCD_ENDPOINTS//,/ }; do
            curl --silent --show-error --fail "$url/metrics" | grep ^stele_turn_waits_total
        done' "$programs/resource-quota"
}
members_with_waits() { awk '/^stele_turn_waits_total [1-9]/ { count++ } END { print count + 0 }'; }
report=$(race)
equals 'the rows of the race' 3 "$(grep -c 'http://' <<<"$report")"
equals 'members on which swaps wait without turns' 0 "$(members_with_waits <<<"$report")"
report=$(race --server-option=--stele-take-turns=/examples/resource-quota/)
if (($(members_with_waits <<<"$report") == 0)); then
    echo "no swap of the race has waited for its turn: $report" >&2
    exit 1
fi
pass 'resource-quota --race: swaps wait only with turns'

source "$here/../../../scripts/servers.sh"
scratch=$(mktemp -d)
use_servers "$scratch" 0
finish() {
    local code=$?
    stop_server 0
    ((code == 0)) || { echo "the end of the faulty server's log:" && tail -n 20 "$scratch/log0"; } >&2
    rm -rf "$scratch"
}
trap finish EXIT
STELE_ENDPOINT=127.0.0.1:$(client_port 0)
export STELE_ENDPOINT

# serve FLAG: replaces the faulty server with an empty one that has this flag.
serve() {
    stop_server 0
    rm -rf "$scratch/data0" "$scratch/log0"
    start_server 0 "$STELE_SERVER" "$1" --unsafe-no-fsync
}
faults() { awk '/injected a fault/ { count++ } END { print count + 0 }' "$scratch/log0"; }
# wait_for_faults COUNT: a run proves nothing unless it met a fault. The log may lag behind.
wait_for_faults() {
    local deadline=$((SECONDS + 60))
    until (($(faults) >= $1)); do
        ((SECONDS < deadline)) || { echo "expected $1 injected faults, found $(faults)" >&2 && exit 1; }
        sleep 0.05
    done
}

# pair NAME COMPLAINT RULE...
pair() {
    serve --stele-faults
    "$STELE_SERVER" fault add "${@:3}" --endpoints "$STELE_ENDPOINT"
    fails_with "$1 --naive" "does not hold: $2" "$programs/$1" --naive
    wait_for_faults 1
    "$STELE_SERVER" fault add "${@:3}" --endpoints "$STELE_ENDPOINT"
    "$programs/$1"
    wait_for_faults 2
    pass "$1: only the naive client fails under $3"
}
pair double-count 'each visit counts once: 10 visits, counted 11' \
    lose-reply --prefix /examples/double-count/ --method Txn --count 1
pair stale-cache 'the cache has every object' compact --prefix /examples/stale-cache/
pair two-holders 'no deposit is lost: 2 deposits, balance 1' \
    expire-lease --prefix /examples/two-holders/lock

first_seed=${STELE_SEED:-1}
for ((seed = first_seed; seed < first_seed + seeds; seed++)); do
    serve "--stele-chaos=$seed"
    for program in "$programs"/*; do
        "$program" >/dev/null || { echo "${program##*/} failed with --stele-chaos $seed" >&2 && exit 1; }
    done
    wait_for_faults 1
    pass "all examples pass with --stele-chaos $seed ($(faults) faults)"
done
