#!/usr/bin/env bash
# The target drop-in must have the settings of etcd's Dockerfile. A container must behave the same
# with real etcd in stele's place.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

setting() { docker image inspect --format "{{json .Config}}" "$STELE_DROP_IN_IMAGE" | python3 -c \
    'import json, sys; print(json.dumps(json.load(sys.stdin).get(sys.argv[1]) or None))' "$1"; }
expect command '["/usr/local/bin/etcd"]' "$(setting Cmd)"
expect 'working directory' '"/var/lib/etcd"' "$(setting WorkingDir)"
expect ports '{"2379/tcp": {}, "2380/tcp": {}}' "$(setting ExposedPorts)"
for name in Entrypoint Volumes Healthcheck User; do
    expect $name null "$(setting $name)"
done
expect variables '' "$(setting Env | grep -e STELE -e ETCD)"
expect programs 'etcd etcdctl etcdutl stele' "$(docker run --rm "$STELE_DROP_IN_IMAGE" ls /usr/local/bin | xargs)"

inside() { docker exec "$container" "$@"; }
serve() {
    start "$@"
    in_time 'it serves' inside etcdctl endpoint health >/dev/null
}
listens_on() { inside grep --count " $1:094B 00000000:0000 0A " /proc/net/tcp; }

for program in etcd stele; do
    echo "with $program"
    image=("$STELE_DROP_IN_IMAGE")
    # A read-only mount replaces only this one of the binary's names.
    [[ $program == stele ]] || image=(--volume "$STELE_REFERENCE_ETCD:/usr/local/bin/etcd:ro" "${image[@]}")

    serve "${image[@]}"
    expect 'the default data directory' /var/lib/etcd/default.etcd/member "$(inside ls -d /var/lib/etcd/default.etcd/member)"
    # These are 127.0.0.1 and the port 2379, in hexadecimal.
    expect 'it listens on localhost' 1 "$(listens_on 0100007F)"
    expect 'the first process' /usr/local/bin/etcd "$(inside cat /proc/1/cmdline | tr -d '\0')"

    # Bitnami's variables change neither authentication, nor the name, nor the data directory.
    serve --env ETCD_ROOT_PASSWORD=secret --env ALLOW_NONE_AUTHENTICATION=no --env ETCD_CFG_NAME=other \
        --env ETCD_ON_K8S=yes --tmpfs /bitnami/etcd --user nonroot "${image[@]}"
    expect 'a put without a login' OK "$(inside etcdctl put greeting hello)"
    expect 'the data directory' default.etcd "$(inside ls /var/lib/etcd)"
    expect "Bitnami's log line" 0 "$(docker logs "$container" 2>&1 | grep --count 'setup finished')"
done

# A service without a volume starts empty when it is recreated, and leaves nothing behind.
volumes=$(docker volume ls --quiet)
yaml=$scratch/compose.yaml
printf 'services:\n  etcd:\n    image: %s\n' "$STELE_DROP_IN_IMAGE" >"$yaml"
compose up --detach
in_time put compose exec -T etcd etcdctl put greeting hello
compose up --detach --force-recreate
in_time 'the new container serves' compose exec -T etcd etcdctl endpoint health
expect 'its keys' '' "$(compose exec -T etcd etcdctl get '' --prefix)"
compose down
expect volumes "$volumes" "$(docker volume ls --quiet)"
