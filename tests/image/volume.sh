#!/usr/bin/env bash
# Moves a volume from real etcd to stele and back, with the file and the commands of docs/start/swap.md.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

page=$PWD/docs/start/swap.md
# shellcheck source=tests/support/page.sh
source tests/support/page.sh

make_etcd_image "$STELE_REFERENCE_ETCD"

cd "$scratch"
yaml=compose.yaml
code_block "$page" "Keeping etcd's volume" 1 | sed "s|image: .*|image: $ETCD_IMAGE|" >"$yaml"
compose up -d
in_time 'put with etcd' etcdctl put greeting hello
compose exec -T etcd test -e /etcd-data/member/snap/db
members=$(etcdctl member list)

sed -i "s|image: .*|image: $STELE_DROP_IN_IMAGE|" "$yaml"
bash -ec "$(code_block "$page" "Keeping etcd's volume" 2)"
in_time 'stele serves' etcdctl get greeting
expect 'get with stele' hello "$(etcdctl get greeting --print-value-only)"
expect 'the same member' "$members" "$(etcdctl member list)"
compose exec -T etcd test -e /etcd-data/member/FORMAT -a -e /etcd-data/member.before-stele/snap/db
etcdctl put greeting again

bash -ec "$(code_block "$page" 'The way back' 1)"
sed -i "s|image: .*|image: $ETCD_IMAGE|" "$yaml"
bash -ec "$(code_block "$page" "Keeping etcd's volume" 2)"
in_time 'etcd serves again' etcdctl get greeting
expect 'get with etcd' again "$(etcdctl get greeting --print-value-only)"
expect 'still the same member' "$members" "$(etcdctl member list)"
compose exec -T etcd test ! -e /etcd-data/member/FORMAT
