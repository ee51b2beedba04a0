#!/usr/bin/env bash
# Starts members with Bitnami's variables as a fixture does: each after the log line of the one before.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

has_logged() { [[ $(docker logs "$container" 2>&1) == *"$1"* ]]; }

network=$(docker network create --label "$label" "stele-test-$$")
for name in one two three; do
    start --network "$network" --network-alias $name --env ETCD_ROOT_PASSWORD=secret --env ETCD_NAME=$name \
        --env ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380 --env ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$name:2380 \
        --env ETCD_INITIAL_CLUSTER=one=http://one:2380,two=http://two:2380,three=http://three:2380 "$STELE_IMAGE"
    in_time "the line of $name" has_logged '** etcd setup finished! **'
done
in_time 'the cluster serves' docker exec "$container" etcdctl --user root:secret put greeting hello

start --env ETCD_ROOT_PASSWORD=secret "$STELE_IMAGE" /opt/bitnami/scripts/etcd/run.sh
wait_until_healthy "$container"
expect 'the line of run.sh' yes "$(has_logged 'setup finished!' && echo yes)"
expect zombies '' "$(docker exec "$container" sh -c 'grep -s ") Z 1 " /proc/[0-9]*/stat')"

# Only the start that turns authentication on says so.
lines_on_authentication() { docker logs "$container" 2>&1 | grep --count 'ETCD_ROOT_PASSWORD has turned authentication on'; }
expect 'lines on authentication' 1 "$(lines_on_authentication)"
docker restart "$container" >/dev/null
wait_until_healthy "$container"
expect 'lines on authentication after a restart' 1 "$(lines_on_authentication)"
