#!/usr/bin/env bash
# Kills, pauses and cuts off members of docker/cluster.yaml, one at a time. Meanwhile a client
# writes through one member and reads through another. Every acknowledged write must be readable.
#
#   docker compose -p stele-cluster -f docker/cluster.yaml up --detach --wait
#   COMPOSE_PROJECT_NAME=stele-cluster docker/chaos.sh [ROUNDS]        default: 10; needs etcdctl
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
rounds=${1:-10}
members=(stele1 stele2 stele3) ports=(2379 22379 32379)
host=${STELE_PUBLISH_ADDRESS:-127.0.0.1}
etcdctl=${ETCDCTL:-etcdctl}
scratch=$(mktemp -d)
prefix=chaos/$(date +%s)/

compose() { docker compose -f cluster.yaml "$@"; }
# Runs etcdctl against a random member.
client() { "$etcdctl" --endpoints "$host:${ports[RANDOM % 3]}" --command-timeout 3s "$@" 2>>"$scratch/errors"; }

write_and_read() {
    local number=0 found
    while [[ ! -e $scratch/stop ]]; do
        number=$((number + 1))
        client put "$prefix$number" "$number" >/dev/null || continue
        echo "$number" >>"$scratch/acknowledged"
        found=$(client get --print-value-only "$prefix$number") || continue
        if [[ $found != "$number" ]]; then
            echo "chaos: $prefix$number was acknowledged, and then not found" >&2
            return 1
        fi
    done
}

finish() {
    touch "$scratch/stop"
    wait || true
    rm -rf "$scratch"
}
trap finish EXIT
touch "$scratch/acknowledged"
write_and_read &
writer=$!

for ((round = 1; round <= rounds; round++)); do
    member=${members[RANDOM % 3]}
    container=$(compose ps --quiet "$member")
    network=$(docker inspect --format '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}' "$container")
    before=$(wc -l <"$scratch/acknowledged")
    case $((RANDOM % 3)) in
    0)
        fault=killed
        docker kill "$container" >/dev/null
        sleep 4
        docker start "$container" >/dev/null
        ;;
    1)
        fault=paused
        docker pause "$container" >/dev/null
        sleep 4
        docker unpause "$container" >/dev/null
        ;;
    2)
        fault='cut off'
        docker network disconnect "$network" "$container"
        sleep 4
        docker network connect --alias "$member" "$network" "$container"
        ;;
    esac
    sleep 2
    kill -0 "$writer" 2>/dev/null || break
    echo "$member was $fault: $(($(wc -l <"$scratch/acknowledged") - before)) writes meanwhile"
done

touch "$scratch/stop"
wait "$writer"
for _ in {1..30}; do
    "$etcdctl" --endpoints "$host:${ports[0]}" get --prefix "$prefix" --print-value-only \
        >"$scratch/found" 2>>"$scratch/errors" && break
    sleep 1
done
missing=$(comm -23 <(sort "$scratch/acknowledged") <(sort "$scratch/found") | wc -l)
total=$(wc -l <"$scratch/acknowledged")
echo "$total writes acknowledged, $missing missing"
((total > 0 && missing == 0))
