#!/usr/bin/env bash
# Runs main.escript, the test of Erlang's client eetcd, against a follower of three members. This
# script starts the members from STELE_SERVER.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../../../scripts/servers.sh"
erlang=$("$here/../../../scripts/install-eetcd.sh")
scratch=$(mktemp -d)
use_servers "$scratch" 2
finish() {
    (($? == 0)) || tail -n 20 "$scratch"/log* >&2
    kill_servers
    rm -rf "$scratch"
}
trap finish EXIT

cluster=m0=$(peer_url 0),m1=$(peer_url 1),m2=$(peer_url 2)
for member in 0 1 2; do
    # The long election timeout avoids spurious elections on a busy machine.
    start_member $member "$STELE_SERVER" "$cluster" --election-timeout 2500
done
for member in 0 1 2; do
    wait_until_healthy $member
done

is_leader=$(etcdctl --endpoints "$(client_url 0)" endpoint status | awk -F ', ' '{ print $9 }')
if [[ $is_leader == true ]]; then
    follower=1 other=0
else
    follower=0 other=1
fi

ERL_LIBS=$erlang/lib/rabbitmq/plugins PATH=$erlang/bin:$PATH \
    escript "$here/main.escript" "127.0.0.1:$(client_port $follower)" "$(<"$scratch/pid$other") $(<"$scratch/pid2")"
