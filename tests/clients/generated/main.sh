#!/usr/bin/env bash
# Generates a Go and a Python client with the commands of docs/use/clients.md, and runs
# examples/generated-client with each, on a healthy server. failover/main.py adds the faults.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$here/../../.."
source "$here/../check.sh"
source "$here/build.sh"
source scripts/servers.sh
scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT

python3 "$here/service_config.py"
pass 'the service config repeats no write'

code_block docs/use/three-members.md Go 1 | diff - examples/generated-client/channel.go
code_block docs/use/three-members.md Python 1 | diff - examples/generated-client/channel.py
pass "the examples connect with exactly the page's lines"

code_block README.md 'A generated client' 1 | diff - <(code_block docs/use/clients.md 'Generate a client' 1)
pass "the README generates the client as the page does"

run_go_block 1 "$scratch"

# The page generates only etcd's main files. All others must have a Go package too.
mkdir "$scratch/_all"
find proto -name '*.proto' -exec protoc -I proto --go_out="$scratch/_all" --go-grpc_out="$scratch/_all" {} +

run_go_block 2 "$scratch" | tee "$scratch/output"
add_go_probe "$scratch"
go -C "$scratch" vet . ./probe

generate_python "$scratch"

# run_twin ADDRESSES
run_twin() {
    local commands
    commands=$(code_block docs/use/three-members.md 'Try it' 1)
    commands=${commands//127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379/$1}
    commands=${commands//STELE_SECONDS=60/STELE_SECONDS=1}
    eval "${commands//\/tmp\/client/$scratch}" | diff "$scratch/output" -
}

run_twin "$STELE_ENDPOINTS"
pass 'the twin in Python'

commands=$(code_block README.md 'A generated client' 2)
eval "STELE_ENDPOINT=$STELE_ENDPOINTS ${commands//\/tmp\/client/$scratch}" | diff "$scratch/output" -
pass "the README's command for the twin"

# The test of the image has only its containers.
if [[ -z ${STELE_SERVER:-} ]]; then
    echo "NOT RUN without STELE_SERVER: the twin on tonic's server"
    exit
fi

# This server refuses a list of addresses as the authority.
ETCD_STELE_HTTP2_SERVER=tonic start_server 0 "$STELE_SERVER"
run_twin "http://127.0.0.1:$(client_port 0),localhost:$(client_port 0)"
pass "the twin in Python, with a URL and a host name, and on tonic's server"
