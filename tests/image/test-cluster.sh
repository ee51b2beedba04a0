#!/usr/bin/env bash
# Runs the README's Compose command on a copy of its file in another folder, and prints how long it
# takes. The members must serve the four calls, survive a kill and a cut, keep their data when `up` replaces
# them, and leave nothing after `down --volumes`. A second cluster must not notice their faults and resets.
# Three copies of the example's scheduler in the same project must assign jobs and keep their leases meanwhile.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
source tests/clients/generated/build.sh
source scripts/apt.sh

reference=${CARGO_TARGET_DIR:-$PWD/target}/reference
[[ -x $reference/grpcurl ]] || scripts/build-reference.sh "$reference" grpcurl
command -v protoc >/dev/null || install_packages protobuf-compiler
PATH=$reference:$(scripts/install-go.sh):$PATH
ports=(2379 22379 32379)

second=$COMPOSE_PROJECT_NAME-second
before_finish() { compose -p "$second" down --volumes; }

everything() {
    docker ps --all --quiet
    docker network ls --quiet
    docker volume ls --quiet
}
before=$(everything)

mkdir "$scratch/docker"
yaml=$scratch/docker/test-cluster.yaml
cp docker/test-cluster.yaml "$yaml"
expect 'the project' 'name: stele-test-cluster' \
    "$(env -u COMPOSE_PROJECT_NAME docker compose -f "$yaml" config | grep '^name:')"
default_images() { env -u STELE_IMAGE docker compose -f "$1" config --images | sort -u; }
expect 'the image of `docker compose up`' "$(default_images compose.yaml)" "$(default_images "$yaml")"

command=$(grep '^docker compose ' README.md)
began=$(date +%s%3N)
env --chdir "$scratch" setpriv --pdeathsig TERM timeout 300 bash -ec "$command"
echo "the command took $(($(date +%s%3N) - began)) ms"

for number in 1 2 3; do
    container=$(compose ps -q stele$number)
    expect "health of stele$number" healthy "$(docker inspect --format '{{.State.Health.Status}}' "$container")"
    expect "ports of stele$number" "2379/tcp -> 127.0.0.1:${ports[number - 1]}" "$(docker port "$container")"
done
etcdctl endpoint health --cluster
compose logs --no-color >"$scratch/logs"
expect 'the warnings of fault injection' 3 "$(grep --count 'fault injection is on' "$scratch/logs")"
expect "stele's other warnings" '' "$(grep -E '"level":"(warn|error|fatal)"' "$scratch/logs" | grep -v 'fault injection is on')"

call() { grpcurl -plaintext -max-time 60 -format text -d "$2" "127.0.0.1:$port" "etcdserverpb.$1"; }
for port in "${ports[@]}"; do
    expect "LeaseGrant through $port" 'TTL: 600' "$(call Lease/LeaseGrant "ID:$port TTL:600" | grep TTL)"
    create="compare { key:\"$port\" target:VERSION version:0 } success { request_put { key:\"$port\" value:\"hello\" } }"
    expect "Txn through $port" 'succeeded: true' "$(call KV/Txn "$create" | grep succeeded)"
    expect "Range through $port" '  value: "hello"' "$(call KV/Range "key:\"$port\"" | grep value)"
    # The watch ends only with its client.
    grpcurl -plaintext -max-time 60 -format text -d "create_request { key:\"$port\" start_revision:1 }" \
        "127.0.0.1:$port" etcdserverpb.Watch/Watch >"$scratch/events" &
    in_time "Watch through $port" grep 'value: "hello"' "$scratch/events"
    kill $!
done

# run_block HEADING NUMBER [LINE]: runs a code block of the page, or one line of it.
run_block() {
    local commands
    commands=$(code_block docs/start/containers.md "$1" "$2" | sed -n "${3:-}p")
    commands=${commands//stele-second/$second}
    eval "${commands//stele-test-cluster/$COMPOSE_PROJECT_NAME}"
}
put_job() { "$ETCDCTL" --endpoints "127.0.0.1:$1" put "/jobs/$1" queued 2>&1; }
jobs_at() { "$ETCDCTL" --endpoints "127.0.0.1:$1" get --prefix /jobs/ --keys-only | xargs; }

run_block 'Two test clusters at once' 1
expect "the second cluster's ports" '127.0.0.1:13379 127.0.0.1:23379 127.0.0.1:3379' \
    "$(compose -p "$second" ps --quiet | xargs -n 1 docker port | sed 's/.* //' | sort | xargs)"
expect "the second cluster's URLs" 'http://127.0.0.1:13379 http://127.0.0.1:23379 http://127.0.0.1:3379' \
    "$("$ETCDCTL" --endpoints 127.0.0.1:3379 member list | cut -d , -f 5 | sort | xargs)"

run_block 'Faults in the test cluster' 1
for port in "${ports[@]}"; do
    expect "a lost reply through $port" 'Error: etcdserver: request timed out' "$(put_job "$port" | tail -n 1)"
done
expect 'no fault in the second cluster' OK "$(put_job 3379)"
expect 'the writes whose replies were lost' '/jobs/22379 /jobs/2379 /jobs/32379' "$(jobs_at 2379)"
run_block 'Faults in the test cluster' 2
expect 'the jobs after the reset' '' "$(jobs_at 22379)"
expect 'no reset in the second cluster' /jobs/3379 "$(jobs_at 23379)"
compose -p "$second" down --volumes

STELE_PORT_1=0 STELE_PORT_2=0 STELE_PORT_3=0 compose -p "$second" up --wait
free_port=$(compose -p "$second" port stele1 2379)
expect 'the address of a free port' 127.0.0.1 "${free_port%:*}"
expect 'a put through a free port' OK "$(put_job "${free_port#*:}")"
compose -p "$second" down --volumes

# With all members killed, none can have copied the data from another.
members=$(etcdctl member list)
compose kill
compose up --wait
expect 'the members after a kill' "$members" "$(etcdctl member list)"
expect 'the keys after a kill' 'hello hello hello' "$(etcdctl get '' --prefix --print-value-only | xargs)"

compose kill stele1
in_time 'a put without stele1' "$ETCDCTL" --endpoints 127.0.0.1:22379 put greeting again
compose up --wait
expect 'stele1 has caught up' again "$(etcdctl get greeting --print-value-only)"

# Clients follow Watch. Its stream ends only with the timeout.
has_health() { [[ $(grpcurl -plaintext -max-time 2 127.0.0.1:2379 grpc.health.v1.Health/Watch) == *\"$1\"* ]]; }
# Prints the lowest number of jobs that a client has seen assigned.
count() {
    local client
    for client in "${clients[@]}"; do docker logs "$client" 2>/dev/null | grep --count '^job '; done | sort -n | sed -n 1p
}
has_counted_beyond() { (($(count) > $1 + 10)); }
# Each key is named after its candidate's lease. It is missing for a moment between two calls of Campaign.
candidates() { "$ETCDCTL" --endpoints 127.0.0.1:22379 get --prefix demo/leader/ --keys-only | xargs; }
has_three_candidates() { first_candidates=$(candidates) && (($(wc -w <<<"$first_candidates") == 3)); }
has_same_candidates() { [[ $(candidates) == "$first_candidates" ]]; }

containers=$(compose ps --quiet)
mkdir "$scratch/app"
(run_go_block 1 "$scratch/app")
(build_go_example "$scratch/app")
# Each of the three clients calls any member, so one is likely to meet each fault.
clients=()
for _ in 1 2 3; do
    start --network "${COMPOSE_PROJECT_NAME}_default" --volume "$scratch/app/bin:/app:ro" --no-healthcheck \
        --env STELE_ENDPOINT=dns:///stele:2379 --env STELE_SECONDS=3600 --entrypoint /app/app "$STELE_DROP_IN_IMAGE"
    clients+=("$container")
done
in_time 'jobs are assigned' has_counted_beyond 0
in_time 'all clients campaign' has_three_candidates

run_block 'A cluster for tests' 3
in_time 'stele1 reports the cut' has_health NOT_SERVING
in_time 'a put during the cut' "$ETCDCTL" --endpoints 127.0.0.1:22379 put greeting cut
# A lease of 30 s ends in this time, unless its renewals leave the member.
sleep 33
in_time 'jobs are assigned during the cut' has_counted_beyond "$(count)"
run_block 'A cluster for tests' 4
in_time 'stele1 serves again' has_health SERVING
expect 'stele1 has caught up after the cut' cut "$(etcdctl get greeting --print-value-only)"

run_block 'A cluster for tests' 2 1
in_time 'jobs are assigned without stele1' has_counted_beyond "$(count)"
run_block 'A cluster for tests' 2 2
in_time 'stele1 serves after its start' has_health SERVING
expect 'the containers after the faults' "$containers" "$(compose ps --quiet)"
in_time 'all clients have kept their leases' has_same_candidates

for client in "${clients[@]}"; do
    docker kill --signal INT "$client" >/dev/null
    expect "a client's exit code" 0 "$(docker wait "$client")"
    remove "$client"
done

ETCD_STELE_TAKE_TURNS=/counters/ compose up --wait
expect 'the prefix of turns' /counters/ "$(compose exec -T stele1 printenv ETCD_STELE_TAKE_TURNS)"
expect 'the data after a change of an option' cut "$(etcdctl get greeting --print-value-only)"

mapfile -t volumes < <(compose ps --quiet | xargs docker inspect --format '{{range .Mounts}}{{.Name}}{{end}}')
compose down
compose up --wait
expect 'the keys after a plain down' '' "$(etcdctl get '' --prefix)"
compose down --volumes
docker volume rm "${volumes[@]}" >/dev/null

# STELE_IMAGE may also name the image without an entry point.
STELE_IMAGE=$STELE_DROP_IN_IMAGE compose up --wait
etcdctl endpoint health --cluster
compose down --volumes
expect 'containers, networks and volumes' "$before" "$(everything)"
