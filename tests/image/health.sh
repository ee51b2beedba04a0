#!/usr/bin/env bash
# Tests the image's health check with non-default listen addresses and container commands.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

# expect_check TITLE OUTPUT ARGUMENTS...: the container must become healthy, and its health check
# must print OUTPUT.
expect_check() {
    start "${@:3}"
    wait_until_healthy "$container"
    expect "$1" "$2" "$(docker inspect "$container" \
        --format '{{range .State.Health.Log}}{{if eq .ExitCode 0}}{{.Output}}{{end}}{{end}}' | sed -n 1p)"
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

expect 'the probe of a pod without a member' 1 \
    "$(docker run --rm "$STELE_IMAGE" /opt/bitnami/scripts/etcd/healthcheck.sh || echo $?)"
start "$STELE_IMAGE" etcd --initial-cluster default=http://localhost:2380,absent=http://localhost:2381
expect 'a member without a majority' 1 "$(docker exec "$container" stele healthcheck --if-member || echo $?)"
