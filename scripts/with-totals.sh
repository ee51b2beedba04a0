#!/usr/bin/env bash
# Runs a `cargo test`, and ends its output with the tests that have failed and one line of totals.
#
#   scripts/with-totals.sh COMMAND...
set -euo pipefail
output=$(mktemp)
trap 'rm "$output"' EXIT

status=0
"$@" | tee "$output" || status=$?

# A build that has failed, or one with --no-run, has no totals.
if grep -q '^running [0-9]' "$output"; then
    echo
    awk -f "$(dirname "${BASH_SOURCE[0]}")/test-summary.awk" "$output"
fi
exit $status
