#!/usr/bin/env bash
# Generates clients in Go, Python and TypeScript with the commands of docs/use/clients.md, and runs
# examples/generated-client with each: first on a healthy server, and then through faults.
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

code_block README.md 'A generated client' 1 | diff - <(code_block docs/use/clients.md 'Generate a client' 1)
pass "the README generates the client as the page does"

run_go_block 1 "$scratch"

# The page generates only etcd's main files. All others must have a Go package too.
mkdir "$scratch/_all"
find proto -name '*.proto' -exec protoc -I proto --go_out="$scratch/_all" --go-grpc_out="$scratch/_all" {} +

# assigns NAME COMMAND...: the command must succeed, and print nothing but assigned jobs.
assigns() {
    ("${@:2}") >"$scratch/output"
    equals "$1" 'an assigned job' "$(sed -E 's/^job [^ ]+: worker-[0-2], token [0-9]+$/an assigned job/' "$scratch/output" | uniq)"
    pass "$1"
}

# run_python ADDRESSES
run_python() {
    local commands
    commands=$(code_block docs/use/three-members.md 'Try it' 1)
    commands=${commands//127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379/$1}
    commands=${commands//STELE_SECONDS=60/STELE_SECONDS=1}
    eval "${commands//\/tmp\/client/$scratch}"
}

assigns 'the example in Go' run_go_block 2 "$scratch"
add_go_probe "$scratch"
go -C "$scratch" vet . ./probe

generate_python "$scratch"
assigns 'the example in Python' run_python "$STELE_ENDPOINTS"
commands=$(code_block README.md 'A generated client' 2)
assigns "the README's command" eval "STELE_ENDPOINT=$STELE_ENDPOINTS ${commands//\/tmp\/client/$scratch}"

# The test of the image has only its containers.
if [[ -z ${STELE_SERVER:-} ]]; then
    echo "NOT RUN without STELE_SERVER: tonic's server, TypeScript and the faults"
    exit
fi

# This server refuses a list of addresses as the authority.
ETCD_STELE_HTTP2_SERVER=tonic start_server 0 "$STELE_SERVER"
assigns "the example in Python, with a URL and a host name, and on tonic's server" \
    run_python "http://127.0.0.1:$(client_port 0),localhost:$(client_port 0)"

build_typescript_example "$scratch/typescript"
commands=$(code_block docs/use/clients.md 'Generate a TypeScript client' 2)
assigns 'the example in TypeScript' eval "${commands//\/tmp\/ts-client/$scratch/typescript}"

go -C "$scratch" build -o bin/ .
PYTHONPATH=tests/clients/kubernetes:$scratch python -u "$here/failover/short.py" \
    --built "$scratch" --server "$STELE_SERVER" --first-port "$(scripts/free-ports.sh 6)"
