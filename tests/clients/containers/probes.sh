#!/usr/bin/env bash
# Runs the chart's readiness probe, `healthcheck PORT`, against a real member with and without TLS.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
source scripts/servers.sh
scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT
PATH=$PWD/docker:$PATH

plain=$(client_port 0)
secure=$(spare_port 0)
start_server 0 "$STELE_SERVER" --listen-client-urls "$(client_url 0),https://127.0.0.1:$secure" \
    --cert-file tests/data/tls/server.pem --key-file tests/data/tls/server.pem

verdict() { if healthcheck "$1" >/dev/null; then echo ready; else echo "not ready"; fi; }

# raise ALARM
raise() {
    curl --silent --fail --noproxy '*' --output /dev/null "$(client_url 0)/v3/maintenance/alarm" \
        --data "{\"action\": \"ACTIVATE\", \"memberID\": 1, \"alarm\": \"$1\"}"
}

# A TLS listener may close the connection while the plain request is written. Here that always happens.
verdict_after_broken_pipe() (
    printf() { builtin printf "$@" && kill -PIPE $BASHPID; }
    export -f printf
    verdict "$secure" 2>/dev/null
)
equals "a broken pipe" ready "$(verdict_after_broken_pipe)"
pass "a healthy member with TLS is always ready"

raise NOSPACE
equals NOSPACE ready "$(verdict "$plain")"
equals "NOSPACE with TLS" ready "$(verdict "$secure")"
pass "a full member is ready, so that an upgrade can raise its quota"

raise CORRUPT
equals CORRUPT "not ready" "$(verdict "$plain")"
equals "CORRUPT with TLS" "not ready" "$(verdict "$secure")"
pass "another alarm fails the probe"
echo "probes: $passed passed, 0 failed"
