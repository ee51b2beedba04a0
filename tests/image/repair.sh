#!/usr/bin/env bash
# Tests that each member of docker/cluster.yaml replaces itself with `auto`, and prints how long that
# takes. Then tests that a damaged sole member passes the image's health checks.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

yaml=docker/cluster.yaml
voters() { etcdctl member list | awk -F ', ' '$2 == "started" && $6 == "false" { print $3, $1 }' | sort; }
is_whole() { etcdctl endpoint health --cluster && [[ $(voters | wc -l) == 3 ]]; }
have_one_hash() { [[ $(etcdctl endpoint hashkv --cluster | cut -d , -f 2,3 | uniq -c) == *' 3  '* ]]; }
up() {
    ETCD_INITIAL_CLUSTER_STATE=$1 compose up -d --no-build
    in_time "three voters serve, with $1" is_whole
}

lose_member() {
    local before began
    before=$(voters)
    remove "$(compose ps -q "stele$1")"
    docker volume rm "${COMPOSE_PROJECT_NAME}_data$1" >/dev/null
    began=$SECONDS
    up auto
    echo "stele$1 was replaced in $((SECONDS - began)) s"
    expect 'members with a new id' "stele$1" "$(voters | grep -vxF "$before" | cut -d ' ' -f 1)"
    expect 'members' 3 "$(etcdctl member list | wc -l)"
    expect 'its data' hello "$(docker exec "$(compose ps -q "stele$1")" etcdctl get greeting --print-value-only)"
    in_time 'equal hashes' have_one_hash
}

# stele1 founds the cluster and leads it. It must not found another one.
up auto
expect put OK "$(etcdctl put greeting hello)"
for number in 1 2 3; do lose_member $number; done
compose down --volumes

# A cluster that was founded without `auto` turns it on with the other file.
up new
expect put OK "$(etcdctl put greeting hello)"
docker compose -f docker/cluster-auto.yaml up -d --no-build
in_time 'three voters serve, with cluster-auto.yaml' is_whole
lose_member 1
compose down --volumes
yaml=

# The port 2379 has TLS, and the port 2378 has none.
start --network none --no-healthcheck \
    --volume "$scratch/data:/data" --volume "$PWD/tests/data/tls:/tls:ro" "$STELE_IMAGE" \
    --data-dir /data --cert-file /tls/server.pem --key-file /tls/server.pem \
    --stele-scrub-period 1s --stele-cache-bytes 1 \
    --listen-client-urls https://127.0.0.1:2379,http://127.0.0.1:2378 --advertise-client-urls http://127.0.0.1:2378
inside() { docker exec "$container" "$@"; }
is_damaged() { inside stele status --endpoints 127.0.0.1:2378 | grep 'this member is damaged'; }
# `/health` reads the first key, and `etcdctl endpoint health` reads this one. A random value is
# stored uncompressed, so we can find it in the tables.
value=$(head -c 600 /dev/urandom | base64 --wrap 0)
in_time put inside etcdctl --endpoints 127.0.0.1:2378 put health "$value"
# A restart writes the tables.
docker restart "$container" >/dev/null
in_time restart inside stele status --endpoints 127.0.0.1:2378
grep -rboaF --include '*.sst' "${value:400:16}" "$scratch/data" | while IFS=: read -r file offset _; do
    printf '!' | dd of="$file" bs=1 seek="$offset" conv=notrunc status=none
done
in_time 'the sole member finds the damage' is_damaged
expect 'a read of the damaged key' 1 "$(inside stele get health --endpoints 127.0.0.1:2378 || echo $?)"
in_time 'it passes the strict check' inside stele healthcheck
in_time "it passes the chart's readiness probe" inside healthcheck 2378
expect 'and with TLS, each time' 20 "$(inside bash -c 'for _ in {1..20}; do healthcheck 2379; done' | grep -c healthy)"
in_time 'a voter that never starts' \
    inside etcdctl --endpoints 127.0.0.1:2378 member add absent --peer-urls http://127.0.0.1:2381
expect 'the probe with TLS still needs a quorum' 1 "$(inside healthcheck 2379 || echo $?)"
