#!/usr/bin/env bash
# Tests the image's health check with non-default listen addresses and container commands.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

# expect_check TITLE OUTPUT ARGUMENTS...: the container must become healthy, and its health check
# must print OUTPUT.
expect_check() {
    start "${@:3}"
    wait_until_healthy "$container"
    in_time "$1" last_check_is "$container" "0 \"$2"
    remove "$container"
}

url=http://127.0.0.2:2397
flags=(--listen-client-urls "$url" --advertise-client-urls "$url")
expect_check 'an address in flags' "$url is healthy" "$STELE_IMAGE" etcd "${flags[@]}"
expect_check 'an address in variables, below init' "$url is healthy" --init \
    --env ALLOW_NONE_AUTHENTICATION=yes --env "ETCD_CFG_LISTEN_CLIENT_URLS=$url" "$STELE_IMAGE"
expect_check 'a late start with a configuration file' "$url is healthy" "$STELE_IMAGE" \
    sh -c "cd /tmp; echo 'listen-client-urls: $url' >file; sleep 2; etcd --config-file file"
expect_check 'a member that runs as another user' "$url is healthy" "$STELE_IMAGE" \
    setpriv --reuid 1001 etcd "${flags[@]}"
expect_check 'TLS and a password' 'https://0.0.0.0:2379 is healthy' --volume "$PWD/tests/data/tls:/tls:ro" \
    --env ETCD_ROOT_PASSWORD=secret --env ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379 \
    --env ETCD_CFG_CLIENT_CERT_FILE=/tls/server.pem --env ETCD_CFG_CLIENT_KEY_FILE=/tls/server.pem "$STELE_IMAGE"
expect_check 'another command' 'this container runs no member; nothing to check' "$STELE_IMAGE" sleep 600
expect_check wget passed --health-cmd 'wget -q --spider http://localhost:2379/health && echo passed' "$STELE_IMAGE"
expect_check 'a given port' passed --health-cmd 'healthcheck 2379 && echo passed' "$STELE_IMAGE"

# This `sleep` reports a pause instead of making it.
start --no-healthcheck --read-only --user 1000 --tmpfs /fake:exec,mode=1777 "$STELE_IMAGE"
in_time 'the member serves' docker exec "$container" stele healthcheck
docker exec "$container" sh -c 'printf "#!/bin/sh\necho pause\n" >/fake/sleep && chmod +x /fake/sleep'
pauses() { docker exec "$container" bash -c "PATH=/fake:\$PATH; $1" | grep -o -e pause -e 'is healthy' | xargs; }
expect 'only a check after a success pauses' 'is healthy pause is healthy' \
    "$(pauses 'default-healthcheck; default-healthcheck')"
expect 'no pause after a longer interval' 'is healthy' \
    "$(pauses 'touch -d "5 seconds ago" /dev/shm/*; default-healthcheck')"
remove "$container"
expect_check 'without /dev/shm' 'http://.* is healthy' --ipc none --read-only "$STELE_IMAGE"

expect 'the probe of a pod without a member' 1 \
    "$(docker run --rm "$STELE_IMAGE" /opt/bitnami/scripts/etcd/healthcheck.sh || echo $?)"

# Compose puts its containers on such a network.
network=$(docker network create --label "$label" "stele-test-$$")
alone=(etcd --initial-cluster 'default=http://localhost:2380,absent=http://localhost:2381')
start --network "$network" --name "stele-test_waiting_$$" --hostname other "$STELE_IMAGE" "${alone[@]}"
waiting=$container
start --network "$network" "$STELE_IMAGE" etcd --quota-backend-bytes 1
full=$container
start "$STELE_IMAGE" "${alone[@]}"
in_time 'no majority, on the default network' last_check_is "$container" '1 .*does not respond within'
in_time 'no majority, as under Compose' last_check_is "$waiting" '1 .*does not respond within'
docker network disconnect "$network" "$waiting"
expect 'no majority, and cut off from the network' 1 "$(docker exec "$waiting" default-healthcheck >&2 || echo $?)"
wait_until_healthy "$full"
expect 'a put over the quota' 1 "$(docker exec "$full" etcdctl put a b 2>/dev/null || echo $?)"
in_time 'an alarm, as under Compose' last_check_is "$full" '1 .*is unhealthy'
