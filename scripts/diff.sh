#!/usr/bin/env bash
# Sends the same requests to real etcd and to stele, and shows the responses side by side.
#
#   scripts/diff.sh 'KV/Put {"key": "YQ=="} ; KV/Range {"key": "YQ=="}'
#   scripts/diff.sh 'GET /health'
#   scripts/diff.sh 'put a 1 ; get a -w json'
#
# A request is a gRPC method with a JSON message, an HTTP method with a path and optional body, or
# the arguments of etcdctl. Separate requests with " ; ". Both servers start empty. STELE_REFERENCE
# is the directory with etcd, etcdctl and grpcurl (`make etcd`). STELE_SERVER is the stele binary
# (default: target/bin/stele).
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$repository/scripts/servers.sh"
target=${CARGO_TARGET_DIR:-$repository/target}
reference=${STELE_REFERENCE:-$target/reference}
stele=${STELE_SERVER:-$target/bin/stele}
requests=${1:?a request: see the head of scripts/diff.sh}
[[ -x $stele ]] || { echo "diff.sh: there is no server at $stele (make run builds it)" >&2 && exit 1; }
scratch=$(mktemp -d)
use_servers "$scratch" 1
trap 'kill_servers; rm -rf "$scratch"' EXIT

# answer PORT REQUEST: sends the request to the server on PORT and prints the response.
answer() {
    local port=$1 first=${2%% *} rest=
    [[ $2 != *' '* ]] || rest=${2#* }
    case $first in
    GET | POST | PUT | DELETE | OPTIONS | HEAD)
        local path=${rest%% *} body=
        [[ $rest != *' '* ]] || body=${rest#* }
        # Normalise the headers: drop the date, lowercase the names, and sort.
        curl -sS -m 10 -D "$scratch/head" -o "$scratch/body" -X "$first" ${body:+-d "$body"} \
            "http://127.0.0.1:$port$path" &&
            tr -d '\r' <"$scratch/head" | sed -E '/^$/d; /^date:/Id; s/^[^ ]+:/\L&/' | sort &&
            cat "$scratch/body" && echo
        ;;
    */*)
        case $first in
        Lock/*) first=v3lockpb.$first ;;
        Election/*) first=v3electionpb.$first ;;
        *.*) ;;
        *) first=etcdserverpb.$first ;;
        esac
        "$reference/grpcurl" -plaintext -max-time 10 -import-path "$repository/proto" \
            -proto etcdserverpb/rpc.proto -proto v3lockpb/v3lock.proto -proto v3electionpb/v3election.proto \
            -d "${rest:-{\}}" "127.0.0.1:$port" "$first"
        ;;
    *)
        # Split the arguments as a shell would, so that values can be quoted.
        eval "set -- $2"
        "$reference/etcdctl" --endpoints "127.0.0.1:$port" "$@"
        ;;
    esac 2>&1 || echo "(status $?)"
}

start_server 0 "$reference/etcd" --advertise-client-urls http://localhost:2379
start_server 1 "$stele" --advertise-client-urls http://localhost:2379
while IFS= read -r request; do
    printf '> %s\n' "$request"
    answer "$(client_port 0)" "$request" >"$scratch/left"
    answer "$(client_port 1)" "$request" >"$scratch/right"
    printf '%-62s   %s\n' etcd stele
    diff --side-by-side --expand-tabs --width 130 "$scratch/left" "$scratch/right" || true
done <<<"${requests// ; /$'\n'}"
