#!/usr/bin/env bash
# Starts the former release's compose files with its image, and then today's files with today's image.
# The new containers must have the keys and passwords of the old ones.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
source scripts/former.sh

repository=$PWD former=$scratch/former
former_image=stele-test-former
binary=$(realpath "${STELE_FORMER_BINARY:-$(scripts/build-former.sh "${CARGO_TARGET_DIR:-target}")}")
mkdir "$former"
git archive $FORMER | tar --extract --directory "$former"
STELE_IMAGE=$former_image STELE_DROP_IN_IMAGE='' env --chdir "$former" \
    "$repository/scripts/wrap-image.sh" "$binary" "$ETCDCTL" >/dev/null
make_s3_image
export DOCKER_VOLUME_DIRECTORY=$scratch TLS_DIRECTORY=$PWD/tests/data/tls

# The runs below have a project of their own, so the names that users get are only compared.
names() { env -u COMPOSE_PROJECT_NAME docker compose -f "$1" config | grep -E '^ *name: '; }
for file in compose.yaml docker/{single,cluster,cluster-auto,archive,archive-cluster,faults,test-cluster}.yaml; do
    expect "the project and volumes of $file" "$(names "$former/$file")" "$(names "$file")"
done

# upgrade FORMER_FILE FILE [OPTION OF ETCDCTL...]
upgrade() {
    local client=(etcdctl "${@:3}") old volumes
    yaml=$1
    STELE_IMAGE=$former_image compose up --detach
    in_time "put, $2" "${client[@]}" put greeting "$2"
    if [[ ${*:3} != *--user* ]]; then
        "${client[@]}" user add root:secret
        "${client[@]}" user grant-role root root
        "${client[@]}" auth enable
        client+=(--user root:secret)
    fi
    mapfile -t old < <(docker ps --quiet --filter "ancestor=$former_image")
    volumes=$(docker inspect --format '{{range .Mounts}}{{.Name}} {{end}}' "${old[@]}")

    yaml=$2
    compose up --detach
    expect "old containers, $2" '' "$(docker ps --all --quiet --filter "ancestor=$former_image")"
    in_time "a login, $2" "${client[@]}" get greeting --print-value-only
    expect "the key, $2" "$2" "$(<"$scratch/last")"
    expect "no access without a login, $2" 1 \
        "$("${client[@]}" --user '' get greeting 2>&1 | grep --count '^Error: .*user name is empty')"
    compose down --volumes
    # Compose does not remove an anonymous volume that it has passed on to a new container.
    xargs docker volume rm --force <<<"$volumes" >/dev/null
}

# faults.yaml has its data in no volume, with either image.
for file in compose.yaml docker/{single,cluster,cluster-auto,archive,archive-cluster}.yaml; do
    upgrade "$former/$file" "$file"
done

# The former test cluster had its data in volumes only with the image `stele`.
STELE_DROP_IN_IMAGE=$former_image upgrade "$former/docker/test-cluster.yaml" docker/test-cluster.yaml

# Files that were written for other images stay the same. bitnami-cluster.yaml has no volume either.
for file in tests/image/compose/{apisix,bitnami,flags,milvus,patroni}.yaml; do
    upgrade "$file" "$file"
done
upgrade tests/image/compose/tls.yaml{,} --cacert "$TLS_DIRECTORY/users-ca.pem"

# Users' own services, whose data is in the image's anonymous volume.
service() { printf '%s\n' 'services:' '  etcd:' '    image: ${STELE_IMAGE}' '    ports: ["127.0.0.1:2379:2379"]' "$@"; }
service >"$scratch/plain.yaml"
upgrade "$scratch/plain.yaml" "$scratch/plain.yaml"
service '    command: etcd --data-dir /var/lib/etcd/data' '    environment: [ETCD_ROOT_PASSWORD=secret]' >"$scratch/password.yaml"
upgrade "$scratch/password.yaml" "$scratch/password.yaml" --user root:secret
