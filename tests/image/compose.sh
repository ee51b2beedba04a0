#!/usr/bin/env bash
# Runs our image with the files in the folder compose. They are typical files for etcd's image and for
# Bitnami's, with our image and with ports on loopback. Those for etcd's image also run on the target drop-in.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

export DOCKER_VOLUME_DIRECTORY=$scratch TLS_DIRECTORY=$PWD/tests/data/tls

# run_example FILE IMAGE
run_example() {
    local trusting=()
    yaml=$1
    [[ $yaml != */tls.yaml ]] || trusting=(--cacert "$TLS_DIRECTORY/users-ca.pem")
    STELE_IMAGE=$2 compose up --wait
    in_time "put, $yaml on $2" etcdctl "${trusting[@]}" put greeting "$yaml on $2"
    for container in $(compose ps -q); do
        expect 'the image' "$2" "$(docker inspect --format '{{.Config.Image}}' "$container")"
        in_time "get, $yaml on $2" docker exec "$container" etcdctl get greeting --print-value-only
        expect 'its value' "$yaml on $2" "$(<"$scratch/last")"
    done
    compose down --volumes
}

for file in tests/image/compose/*.yaml; do
    run_example "$file" "$STELE_IMAGE"
done
for file in tests/image/compose/{flags,milvus,patroni,tls}.yaml; do
    run_example "$file" "$STELE_DROP_IN_IMAGE"
done
