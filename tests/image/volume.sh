#!/usr/bin/env bash
# Runs the recipe "Keeping etcd's volume" of docs/containers.md on the data of real etcd.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

page=$PWD/docs/containers.md
# block NUMBER: prints the recipe's code block with that number.
block() {
    awk -v wanted="$1" '/^## / { inside = /Keeping etcd/ }
        inside && /^```/ { fences++; next }
        inside && fences == 2 * wanted - 1' "$page"
}

mkdir "$scratch/etcd"
cp "$STELE_REFERENCE_ETCD" "$scratch/etcd/etcd"
docker build --quiet --tag stele-test-etcd --file - "$scratch/etcd" <<DOCKERFILE
FROM $STELE_IMAGE
RUN rm /usr/local/bin/etcd
COPY etcd /usr/local/bin/
DOCKERFILE

cd "$scratch"
yaml=compose.yaml
block 1 | sed 's|image: .*|image: stele-test-etcd|' >"$yaml"
compose up -d
in_time 'put with etcd' etcdctl put greeting hello
compose exec -T etcd test -e /etcd-data/member/snap/db
members=$(etcdctl member list)

sed -i "s|image: .*|image: $STELE_IMAGE|" "$yaml"
bash -ec "$(block 2)"
wait_until_healthy "$(compose ps -q etcd)"
expect 'get with stele' hello "$(etcdctl get greeting --print-value-only)"
expect 'the same member' "$members" "$(etcdctl member list)"
compose exec -T etcd test -e /etcd-data/member/FORMAT -a -e /etcd-data/member.before-stele/snap/db
