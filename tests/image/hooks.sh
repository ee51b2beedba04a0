#!/usr/bin/env bash
# Tests the scripts that Bitnami's charts call. Containers with the charts' variables act as pods,
# so no chart is needed.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

scripts=/opt/bitnami/scripts/etcd
docker network create --label "$label" stele-test-pods >/dev/null
shared=(--network stele-test-pods --env ETCD_ON_K8S=yes --env ETCD_ROOT_PASSWORD=secret
    --env MY_STS_NAME=db --env ETCD_CLUSTER_DOMAIN=pods.test)
pods=()

# start_pod NUMBER [OPTION]...: starts a pod, reusing the volume of any earlier pod with this number.
start_pod() {
    start "${shared[@]}" --network-alias "db-$1.pods.test" --network-alias pods.test \
        --volume "$scratch/$1:/bitnami/etcd" --env "MY_POD_NAME=db-$1" --env "ETCD_NAME=db-$1" \
        --env "ETCD_ADVERTISE_CLIENT_URLS=http://db-$1.pods.test:2379" \
        --env "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://db-$1.pods.test:2380" \
        --env ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380 \
        --env ETCD_INITIAL_CLUSTER=db-0=http://db-0.pods.test:2380,db-1=http://db-1.pods.test:2380 \
        "${@:2}" "$STELE_IMAGE"
    pods[$1]=$container
}
job() { docker run --rm "${shared[@]}" "$@"; }
ask() { docker exec "${pods[$1]}" etcdctl --user root:secret "${@:2}"; }
expect_members() { expect "$1" "$2" "$(ask 0 member list | cut -d , -f 3 | sort | xargs)"; }
replace_second_pod() {
    remove "${pods[1]}"
    start_pod 1
    wait_until_healthy "${pods[1]}"
    expect "$1" hello "$(ask 1 get greeting --print-value-only)"
}

start_pod 0
start_pod 1
wait_until_healthy "${pods[0]}"
expect put OK "$(ask 0 put greeting hello)"
members=$(ask 0 member list)
replace_second_pod 'a pod starts although the other has no majority'
expect 'it is the same member' "$members" "$(ask 0 member list)"
docker exec "${pods[1]}" sh -c "$scripts/healthcheck.sh && test -e /tmp/member-confirmed"

docker exec --env ETCD_DISABLE_PRESTOP=yes "${pods[1]}" $scripts/prestop.sh
expect_members 'prestop.sh, disabled' 'db-0 db-1'
docker exec "${pods[1]}" $scripts/prestop.sh
expect_members prestop.sh db-0
replace_second_pod 'a pod returns after prestop.sh'

job --env ETCD_INITIAL_CLUSTER=db-0=http://db-0.pods.test:2379 "$STELE_IMAGE" $scripts/preupgrade.sh
expect_members preupgrade.sh db-0
docker restart "${pods[1]}" >/dev/null
timeout 60 docker wait "${pods[1]}" >/dev/null
expect_members 'a removed pod stays out when its container restarts' db-0

# Pause pod 0. The new pod 1 then has no peer to ask, so it starts without knowing that its member
# was removed.
remove "${pods[1]}"
docker pause "${pods[0]}" >/dev/null
start_pod 1
in_time 'a pod with data starts without an answer' docker exec "${pods[1]}" grep -x etcd /proc/1/comm
docker unpause "${pods[0]}" >/dev/null
docker restart "${pods[1]}" >/dev/null
wait_until_healthy "${pods[1]}"
expect_members "a new pod joins with a removed member's volume" 'db-0 db-1'
test -e "$scratch/1/data.removed/member/FORMAT"

# The member is added, but its server refuses a value. A login then needs that member.
docker exec "${pods[1]}" $scripts/prestop.sh
remove "${pods[1]}"
rm -r "$scratch/1/data"
start_pod 1 --env ETCD_LOG_LEVEL=verbose
expect 'a wrong value stops the server' 1 "$(timeout 120 docker wait "${pods[1]}")"
replace_second_pod 'a pod joins once its value is corrected'

mkdir "$scratch/snapshots"
touch "$scratch"/snapshots/db-{1997,1998,1999.part}
job --volume "$scratch/snapshots:/snapshots" "$STELE_IMAGE" $scripts/snapshot.sh
expect 'older snapshots' 'db-1998 db-1999.part' "$(cd "$scratch/snapshots" && echo db-1*)"
grep --quiet greeting "$scratch"/snapshots/db-2*

# shellcheck disable=SC2016 # The job's shell expands it.
expect defragmentation 2 "$(job --workdir /opt/bitnami/scripts "$STELE_IMAGE" bash -ec '. libetcd.sh; . etcd-env.sh
    etcdctl $(etcdctl_auth_flags) --endpoints "$(etcdctl_get_endpoints)" defrag' | grep --count Finished)"
