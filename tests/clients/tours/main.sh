#!/usr/bin/env bash
# Tests README.md and docs/start/tour.md. The blocks between a page's two marks run in one shell.
# Each sh block must print the text block that follows it, and a console block has both commands
# and output. The server must be empty, since the output includes revisions. So the README gets a
# second server.
#
# With the endpoint of an empty server as its argument, this script runs only the README, on that server.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$here/../../..
source "$here/../check.sh"
source "$here/../pages/blocks.sh"
source "$here/../../../scripts/servers.sh"
scratch=$(mktemp -d)
output=$scratch/printed
mkdir "$scratch/bin"
ln -s "$(realpath "$(command -v "$STELE_SERVER")")" "$scratch/bin/stele"
PATH=$scratch/bin:$PATH
use_servers "$scratch" 0
finish() {
    stop_server 0
    # Stop the background jobs if a tour fails.
    jobs -p | xargs --no-run-if-empty kill 2>/dev/null || true
    rm -r "$scratch"
}
trap finish EXIT

# run_tour PAGE ENDPOINT
run_tour() {
    local kind='' block='' commands='' line passed_before=$passed
    export ETCDCTL_ENDPOINTS=$2
    while IFS= read -r line; do
        case $line in
        '```'?*) kind=${line#'```'} block='' ;;
        '```')
            case $kind in
            sh) commands+=${block//localhost:2379/$2} ;;
            text)
                check_step "$commands" "$block"
                commands=''
                ;;
            console) check_step "$(sed -n 's/^\$ //p' <<<"$block")" "$(sed '/^\$ /d' <<<"$block")"$'\n' ;;
            esac
            ;;
        *) block+=$line$'\n' ;;
        esac
    done < <(sed -n '/^<!-- tour/,/^<!-- end of the tour/p' "$repository/$1")
    equals "$1: commands without their output" '' "$commands"
    ((passed > passed_before)) || { echo "$1 has no tour" >&2 && exit 1; }
}

if (($# > 0)); then
    run_tour README.md "$1"
    exit
fi

# Simulate a background job in the reader's shell. The tours' commands must neither stop this job
# nor wait for it.
sleep infinity &
other_job=$!

start_server 0 "$STELE_SERVER"
run_tour README.md "127.0.0.1:$(client_port 0)"
run_tour docs/start/tour.md "${STELE_ENDPOINT:-localhost:2379}"
kill $other_job
echo "the tours: $passed steps passed"
