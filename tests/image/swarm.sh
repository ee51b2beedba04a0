#!/usr/bin/env bash
# Runs three Swarm services that name each other, with the image's own health check. The swarm has
# one node and listens on loopback. The test fails if the engine is already part of a swarm.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

if [[ -n $(docker ps --quiet) ]]; then
    echo 'swarm.sh: stop all containers first; leaving a swarm can cut them off from their networks' >&2
    exit 1
fi
docker swarm init --advertise-addr 127.0.0.1 --listen-addr 127.0.0.1 >/dev/null
before_finish() {
    (($1 == 0)) || docker service ps --no-trunc "${members[@]}" >&2
    docker swarm leave --force >/dev/null
}
members=(one two three)
docker network create --driver overlay peers >/dev/null
for member in "${members[@]}"; do
    # dnsrr needs no IPVS in the kernel. --dns keeps queries for unpublished names in the container,
    # where no server answers them.
    docker service create --detach --no-resolve-image --name "$member" --container-label "$label" \
        --network peers --endpoint-mode dnsrr --dns 127.0.0.1 \
        --mount "source=$(docker volume create --label "$label" "stele-test-$$-$member"),target=/etcd-data" \
        "$STELE_IMAGE" etcd --name "$member" --data-dir /etcd-data --quota-backend-bytes 1000000 \
        --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "http://$member:2379" \
        --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "http://$member:2380" \
        --initial-cluster one=http://one:2380,two=http://two:2380,three=http://three:2380 >/dev/null
done
task_of() { docker ps --quiet --filter "label=com.docker.swarm.service.name=$1"; }
inside() { docker exec "$(task_of "$1")" "${@:2}"; }
is_excused() { last_check_is "$(task_of "$1")" '0 .*is unhealthy.*Swarm would hide or kill'; }
are_stopped() { [[ -z $(docker ps --quiet --filter "label=$label") ]]; }

in_time 'the first quorum' inside one etcdctl put greeting hello
in_time 'all members serve' inside one etcdctl endpoint health --cluster

is_full() {
    inside one sh -c 'head -c 600000 /dev/urandom | etcdctl put "filler$$"; etcdctl alarm list | grep NOSPACE'
}
in_time 'the store fills up' is_full
in_time 'a task with an alarm passes' is_excused one
expect 'the command stays strict' 1 "$(inside one stele healthcheck || echo $?)"

docker service scale --detach "${members[@]/%/=0}" >/dev/null
in_time 'all tasks stop' are_stopped
docker service scale --detach "${members[@]/%/=1}" >/dev/null
for member in "${members[@]}"; do
    in_time "$member serves again" inside "$member" sh -c 'etcdctl get greeting | grep hello'
done
