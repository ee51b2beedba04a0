#!/usr/bin/env bash
# Mounts a volume where users of other images do. stele must keep its data there, or refuse to start.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

etcd=(--volume "$STELE_REFERENCE_ETCD:/real/etcd:ro" --no-healthcheck "$STELE_IMAGE" /real/etcd)
bitnami=(--env ALLOW_NONE_AUTHENTICATION=yes)
volumes=0
new_volume() {
    volume=stele-test-$$-$((++volumes))
    docker volume create --label "$label" "$volume" >/dev/null
}

# These take the arguments of `docker run`. The last two take a title or a message first.
write() {
    start --network none "$@"
    in_time put docker exec "$container" etcdctl put greeting hello >/dev/null
    docker stop "$container" >/dev/null
    remove "$container"
}
expect_data() {
    start --network none "${@:2}"
    in_time "$1" docker exec "$container" etcdctl get greeting >/dev/null
    expect "$1" hello "$(docker exec "$container" etcdctl get greeting --print-value-only)"
    remove "$container"
}
expect_refusal() {
    start --network none "${@:2}"
    expect 'exit code' 1 "$(timeout 120 docker wait "$container")"
    expect "$1" 1 "$(docker logs "$container" 2>&1 | grep --count --fixed-strings "$1")"
}

new_volume
write --volume "$volume:/var/lib/etcd" "${etcd[@]}"
expect_data "etcd's default with Bitnami's variable" --volume "$volume:/var/lib/etcd" "${bitnami[@]}" "$STELE_IMAGE"
first=$volume

new_volume
write --volume "$volume:/default.etcd" --workdir / "${etcd[@]}"
expect_data "the default of etcd 3.5.6" --volume "$volume:/default.etcd" --entrypoint etcd "$STELE_IMAGE"
expect_data "Bitnami's default without its variables" --volume "$volume:/bitnami/etcd/data" "$STELE_IMAGE"
expect_refusal 'but /data.etcd has' --volume "$volume:/data.etcd" "$STELE_IMAGE" --data-dir data.etcd
expect_refusal 'both /var/lib/etcd/default.etcd and /default.etcd' \
    --volume "$first:/var/lib/etcd" --volume "$volume:/default.etcd" "${bitnami[@]}" "$STELE_IMAGE"

new_volume
write --volume "$volume:/data" "${etcd[@]}" --data-dir /data/etcd
expect_refusal 'set --data-dir /data/etcd' --volume "$volume:/var/lib" "$STELE_IMAGE" --data-dir /var/lib/etcd
expect_refusal 'set --data-dir /data/etcd/default.etcd' --volume "$volume:/var/lib" "${bitnami[@]}" "$STELE_IMAGE"
expect_data 'the advice works' --volume "$volume:/data" "$STELE_IMAGE" --data-dir /data/etcd

for point in /var/lib/etcd /default.etcd /bitnami/etcd; do
    new_volume
    write --volume "$volume:$point" "${bitnami[@]}" "$STELE_IMAGE"
    expect_data "a new volume at $point" --volume "$volume:$point" "${bitnami[@]}" "$STELE_IMAGE"
done
