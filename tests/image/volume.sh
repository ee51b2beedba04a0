#!/usr/bin/env bash
# Runs the section "Compose" of docs/operate/moving.md on the file in docs/start/swap.md, with real etcd.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

docs=$PWD/docs
# shellcheck source=tests/support/page.sh
source tests/support/page.sh

mkdir "$scratch/etcd"
cp "$STELE_REFERENCE_ETCD" "$scratch/etcd/etcd"
docker build --quiet --tag stele-test-etcd --file - "$scratch/etcd" <<DOCKERFILE
FROM $STELE_DROP_IN_IMAGE
RUN rm /usr/local/bin/etcd
COPY etcd /usr/local/bin/
DOCKERFILE

cd "$scratch"
yaml=compose.yaml
code_block "$docs/start/swap.md" "Keeping etcd's volume" 1 | sed 's|image: .*|image: stele-test-etcd|' >"$yaml"
compose up -d
in_time 'put with etcd' etcdctl put greeting hello
compose exec -T etcd test -e /etcd-data/member/snap/db
members=$(etcdctl member list)

sed -i "s|image: .*|image: $STELE_DROP_IN_IMAGE|" "$yaml"
bash -ec "$(code_block "$docs/operate/moving.md" Compose 1)"
in_time 'stele serves' etcdctl get greeting
expect 'get with stele' hello "$(etcdctl get greeting --print-value-only)"
expect 'the same member' "$members" "$(etcdctl member list)"
compose exec -T etcd test -e /etcd-data/member/FORMAT -a -e /etcd-data/member.before-stele/snap/db
etcdctl put greeting again

bash -ec "$(code_block "$docs/operate/moving.md" Compose 2)"
sed -i 's|image: .*|image: stele-test-etcd|' "$yaml"
bash -ec "$(code_block "$docs/operate/moving.md" Compose 1)"
in_time 'etcd serves again' etcdctl get greeting
expect 'get with etcd' again "$(etcdctl get greeting --print-value-only)"
expect 'still the same member' "$members" "$(etcdctl member list)"
compose exec -T etcd test ! -e /etcd-data/member/FORMAT
