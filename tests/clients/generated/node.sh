#!/usr/bin/env bash
# Runs the Node recipe of docs/use/clients.md. To save its installation, it uses the given folder, in
# which the same versions of the packages are installed.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
installed=$(realpath "${1:?the folder with node_modules}")
source "$here/../check.sh"
source "$here/../../support/page.sh"
cd "$here/../../.."

block() { code_block docs/use/clients.md 'Load the API in Node' "$1"; }
for package in @grpc/grpc-js @grpc/proto-loader; do
    version=$(node --print "require('$installed/package.json').dependencies['$package']")
    contains 'the installed packages' "$package@$version" "$(block 1)"
done

commands=$(block 2)
commands=${commands//\/tmp\/node-client/$installed}
etcdctl --endpoints "$STELE_ENDPOINT" del counter >/dev/null
# Only the second run compares a revision other than 0.
for count in 1 2; do
    equals 'the counter' $count "$(eval "${commands//localhost:2379/$STELE_ENDPOINT}")"
done
pass "the manual's Node client"
