#!/usr/bin/env bash
# Without any hint, `stele dev --explore` finds the bugs of the three naive examples and of two
# libraries, and its printed commands repeat them. The correct examples pass.
#
#   STELE_SEARCHES  how often each bug is searched for (1)
#   STELE_REPLAYS   how often it is replayed, every second time after a delay (1)
#   STELE_RUNS      the runs of each correct example (8)
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/clients/check.sh
source "$here/../check.sh"
work=${1:?the directory with the built examples, resign.test and javascript/}
if [[ $("$STELE_SERVER" --help 2>&1) != *--stele-* ]]; then
    echo "skipped the search: $STELE_SERVER is not stele"
    exit 0
fi
stele() { "$STELE_SERVER" "$@"; }

# shellcheck source=tests/support/page.sh
source "$here/../../support/page.sh"
page=$here/../../../docs/use/testing.md
code_block "$page" 'A server for each test' 1 >"$work/javascript/stock.js"
mkdir -p "$work/javascript/bin"
ln -sf "$(realpath "$(command -v "$STELE_SERVER")")" "$work/javascript/bin/stele"
PATH=$work/javascript/bin:$PATH node "$work/javascript/stock.js"
pass "the manual's tests with a server each"

commands=$(code_block "$page" 'From any language' 1 | sed 's/^curl/curl --silent --fail/; s/localhost:2379/$address/')
stele dev --port 0 -- bash -ec "address=\${ETCD_ENDPOINTS#http://}; $commands"
pass "the manual's calls from any language"

# finds COMPLAINT COMMAND...
finds() {
    local complaint=$1 report again began round longest=0
    shift
    for ((round = 0; round < ${STELE_SEARCHES:-1}; round++)); do
        began=$SECONDS
        if report=$(stele dev --port 0 --explore -- "$@" 2>&1); then
            echo "the search has missed the bug of $*: $report" >&2 && exit 1
        fi
        contains "the search of $*" "$complaint" "$report"
        longest=$((SECONDS - began > longest ? SECONDS - began : longest))
    done
    again=$(sed -n '/^Again: /{s///p;q}' <<<"$report")
    for ((round = 1; round <= ${STELE_REPLAYS:-1}; round++)); do
        fails_with "$again" "$complaint" eval "${again/ -- / -- sh -c \'sleep $((round % 2 * 2)); exec \"\$@\"\' - }"
    done
    pass "found within $longest s: ${again%% -- *}"
}

passes() {
    local report
    report=$(stele dev --port 0 --explore --runs "${STELE_RUNS:-8}" -- "$1" 2>&1) || { echo "$report" >&2 && exit 1; }
    pass "${1##*/}: $(grep 'runs failed' <<<"$report")"
}

# These two mostly sleep, so they run beside the others.
finds 'no deposit is lost' "$work/examples/two-holders" --naive &
naive=$!
passes "$work/examples/two-holders" &
correct=$!
trap wait EXIT
finds 'each visit counts once' "$work/examples/double-count" --naive
finds 'the cache has every object' "$work/examples/stale-cache" --naive
finds 'still leads' "$work/resign.test"
finds '2 == 1' node "$work/javascript/counter.js"
passes "$work/examples/double-count"
passes "$work/examples/stale-cache"
wait "$naive"
wait "$correct"
