#!/usr/bin/env bash
# Generates a Go client with the commands of docs/use/clients.md, and runs examples/generated-client with it.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$here/../../.."
source tests/support/page.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

run_block() {
    local commands
    commands=$(code_block docs/use/clients.md 'Generate a Go client' "$1")
    eval "${commands//\/tmp\/app/$scratch}"
}
run_block 1

# The page generates only etcd's main files. All others must have a Go package too.
mkdir "$scratch/_all"
find proto -name '*.proto' -exec protoc -I proto --go_out="$scratch/_all" --go-grpc_out="$scratch/_all" {} +

run_block 2
