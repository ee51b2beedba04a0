#!/usr/bin/env bash
# Tests docker/cluster.yaml: members are added, removed, killed, replaced and partitioned.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

yaml=docker/cluster.yaml
compose up -d --no-build
for member in stele1 stele2 stele3; do
    wait_until_healthy "$(compose ps -q "$member")"
done
through() { "$ETCDCTL" --endpoints "localhost:$1" "${@:2}"; }
# Prints one column of `endpoint status`, for the rows in which another column has a given value.
status_of() {
    through 2379 endpoint status --cluster |
        awk -F ', ' -v column="$1" -v where="$2" -v is="$3" '$where == is { print $column }'
}
ENDPOINT=1 ID=2 IS_LEADER=9 IS_LEARNER=10
id_of() { through 2379 member list | awk -F ', ' -v name="$1" '$3 == name { print $1 }'; }
is_steady() { [[ $(status_of $ID $IS_LEADER true | wc -l) == 1 ]]; }
# Checks that this many members have the same data at the same revision.
hold_the_same() {
    through 2379 endpoint hashkv --cluster | awk -F ', ' -v members="$1" \
        '{ seen[$2 ", " $3]++ } END { for (hash in seen) if (seen[hash] == members) exit 0; exit 1 }'
}
expect 'put through one member' OK "$(through 2379 put greeting hello)"
for port in 2379 22379 32379; do
    expect "get through port $port" $'greeting\nhello' "$(through "$port" get greeting)"
done
expect 'members' $'stele1\nstele2\nstele3' \
    "$(through 2379 member list | awk -F ', ' '$2 == "started" { print $3 }' | sort)"
expect 'leaders' 1 "$(status_of $ID $IS_LEADER true | wc -l)"
in_time 'all hold the same' hold_the_same 3

leader=$(status_of $ID $IS_LEADER true) follower=$(status_of $ID $IS_LEADER false | head -n 1)
expect 'move-leader' "Leadership transferred from $leader to $follower" \
    "$("$ETCDCTL" --endpoints "$(status_of $ENDPOINT $IS_LEADER true)" move-leader "$follower" 2>&1)"
in_time 'one leader' is_steady
expect 'the leader' "$follower" "$(status_of $ID $IS_LEADER true)"

# A fourth member joins as a learner, becomes a voter and is removed.
in_time 'member add --learner' \
    through 2379 member add stele4 --learner --peer-urls http://stele4:2380
four=stele4=http://stele4:2380
for number in 1 2 3; do
    four+=,stele$number=http://stele$number:2380
done
start --network stele-test_default --network-alias stele4 \
    --publish 127.0.0.1:42379:2379 "$STELE_IMAGE" etcd --name stele4 \
    --data-dir /var/lib/etcd --listen-client-urls http://0.0.0.0:2379 \
    --advertise-client-urls http://localhost:42379 --listen-peer-urls http://0.0.0.0:2380 \
    --initial-advertise-peer-urls http://stele4:2380 --initial-cluster "$four" \
    --initial-cluster-state existing --initial-cluster-token stele-cluster
in_time 'the learner runs' through 42379 endpoint status
expect 'learners' 1 "$(status_of $ID $IS_LEARNER true | wc -l)"
expect 'a learner answers for itself' $'greeting\nhello' \
    "$(through 42379 get greeting --consistency=s)"
in_time 'member promote' through 2379 member promote "$(id_of stele4)"
expect 'learners' 0 "$(status_of $ID $IS_LEARNER true | wc -l)"
in_time 'get through the fourth' through 42379 get greeting
in_time 'all hold the same' hold_the_same 4
in_time 'member remove' through 2379 member remove "$(id_of stele4)"
expect 'exit code of who was removed' 0 "$(timeout 30 docker wait "$container")"
docker rm --volumes "$container" >/dev/null

# A member is killed and restarted.
docker kill "$(compose ps -q stele1)" >/dev/null
in_time 'put with one member killed' through 22379 put greeting again
compose up -d --no-build
wait_until_healthy "$(compose ps -q stele1)"
expect 'get through the one that is back' $'greeting\nagain' "$(through 2379 get greeting)"
in_time 'all hold the same' hold_the_same 3

# A member loses its data and is replaced.
compose rm --stop --force stele3
docker volume rm "${COMPOSE_PROJECT_NAME}_data3" >/dev/null
in_time 'member remove of one that is gone' through 2379 member remove "$(id_of stele3)"
in_time 'member add in its place' \
    through 2379 member add stele3 --peer-urls http://stele3:2380
ETCD_INITIAL_CLUSTER_STATE=existing compose up -d --no-build --no-deps stele3
wait_until_healthy "$(compose ps -q stele3)"
expect 'get through the new one' $'greeting\nagain' "$(through 32379 get greeting)"
in_time 'all hold the same' hold_the_same 3
expect 'members' 3 "$(through 32379 member list | grep --count ', started, ')"

docker/chaos.sh 6
in_time 'all hold the same after all that' hold_the_same 3

# The members restart with other published and advertised addresses, and another container discovers them.
beside() {
    docker run --rm --network "${COMPOSE_PROJECT_NAME}_default" "$STELE_IMAGE" \
        etcdctl --endpoints stele1:2379 "$@"
}
gateway=$(docker network inspect --format '{{(index .IPAM.Config 0).Gateway}}' "${COMPOSE_PROJECT_NAME}_default")
STELE_PUBLISH_ADDRESS=$gateway STELE_ADVERTISE_HOST=$gateway compose up -d --no-build
in_time "the host's address, from a container" beside endpoint health --cluster
in_time "the host's address, from the host" "$ETCDCTL" --endpoints "$gateway:2379" endpoint health --cluster
compose -f docker/cluster-internal.yaml up -d --no-build
in_time 'service names, from a container' beside endpoint health --cluster
in_time 'service names, and a published port' through 22379 get greeting
