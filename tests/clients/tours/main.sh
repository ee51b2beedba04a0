#!/usr/bin/env bash
# Tests docs/start/tour.md and docs/start/cluster.md. The sh blocks between the two marks run in one shell, and
# each must print the text block that follows it. The server must be empty, since the output
# includes revisions. The cluster tour starts its own members from STELE_SERVER, on other ports.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../check.sh"
pages=("$here"/../../../docs/start/{tour,cluster}.md)
endpoint=${STELE_ENDPOINT:-localhost:2379}
export ETCDCTL_ENDPOINTS=$endpoint
bin=$(mktemp -d)
ln -s "$(realpath "$(command -v "$STELE_SERVER")")" "$bin/stele"
PATH=$bin:$PATH
# Stop the members if a tour fails.
trap 'jobs -p | xargs --no-run-if-empty kill 2>/dev/null || true; rm -r "$bin"' EXIT

# Simulate a background job in the reader's shell. The tours' commands must neither stop this job
# nor wait for it.
sleep infinity &
other_job=$!

kind='' block='' commands='' in_tour=false
while IFS= read -r line; do
    case $line in
    '<!-- tour'*) in_tour=true ;;
    '<!-- end of the tour'*) in_tour=false ;;
    '```'?*) kind=${line#'```'} block='' ;;
    '```')
        if $in_tour && [[ $kind == sh ]]; then
            commands=${block//localhost:2379/$endpoint}
        elif $in_tour && [[ $kind == text ]]; then
            # Do not use a subshell, because later blocks use the variables that this block sets.
            output=$(mktemp)
            eval "$commands" >"$output" </dev/null
            # One second may be too short for a watch on a busy machine. A watch changes no data, so
            # it is safe to retry with a longer timeout.
            if [[ $commands == 'timeout 1 '* && $(cat "$output"; echo .) != "$block." ]]; then
                echo "REPEATED with more time: $commands" >&2
                eval "${commands/timeout 1 /timeout 60 }" >"$output" </dev/null
            fi
            # Append a dot, because command substitution would otherwise strip trailing newlines.
            equals "$commands" "$block." "$(cat "$output"; echo .)"
            rm "$output"
            pass "${commands%%$'\n'*}"
        fi
        kind=''
        ;;
    *) [[ -z $kind ]] || block+=$line$'\n' ;;
    esac
done < <(cat "${pages[@]}")
kill $other_job
((passed > 0))
echo "the tours: $passed steps passed"
