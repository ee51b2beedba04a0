#!/usr/bin/env bash
# Runs our image with the files in docker/compose, which were written for other images.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

export DOCKER_VOLUME_DIRECTORY=$scratch TLS_DIRECTORY=$PWD/tests/data/tls
for yaml in docker/compose/*.yaml; do
    trusting=()
    [[ $yaml != */tls.yaml ]] || trusting=(--cacert "$TLS_DIRECTORY/users-ca.pem")
    compose up -d
    for container in $(compose ps -q); do wait_until_healthy "$container"; done
    expect "put, $yaml" OK "$(etcdctl "${trusting[@]}" put greeting "$yaml")"
    for container in $(compose ps -q); do
        expect "get, $yaml" "$yaml" "$(docker exec "$container" etcdctl get greeting --print-value-only)"
    done
    compose down --volumes
done
