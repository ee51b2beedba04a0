#!/usr/bin/env bash
# Runs the image as users run etcd's: with no arguments, only flags, variables or the binary's path.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

run_briefly() {
    start --publish 127.0.0.1:2379:2379 "${@:2}"
    wait_until_healthy "$container"
    in_time "$1" etcdctl put a b
    remove "$container"
}
urls=(--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://localhost:2379)
run_briefly 'no arguments' "$STELE_IMAGE"
run_briefly 'another user than root' --user 1001 "$STELE_IMAGE"
run_briefly 'bare flags' "$STELE_IMAGE" "${urls[@]}"
run_briefly 'a flag without URLs' "$STELE_IMAGE" --stele-console=write
run_briefly "the binary's path" "$STELE_IMAGE" /usr/local/bin/etcd "${urls[@]}"
run_briefly 'a volume at /etcd-data' --volume /etcd-data "$STELE_IMAGE" etcd --data-dir /etcd-data "${urls[@]}"
run_briefly 'a root file system that cannot be written' --read-only "$STELE_IMAGE"
run_briefly "Bitnami's variables" --env ALLOW_NONE_AUTHENTICATION=yes "$STELE_IMAGE"
run_briefly variables --env ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    --env ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379 "$STELE_IMAGE"
run_briefly ETCD_ON_K8S=no --env ALLOW_NONE_AUTHENTICATION=yes --env ETCD_ON_K8S=no "$STELE_IMAGE"
run_briefly "Bitnami's variables and another entry point" --env ALLOW_NONE_AUTHENTICATION=yes \
    --entrypoint /opt/bitnami/etcd/bin/etcd "$STELE_IMAGE"
run_briefly "Bitnami's scripts" --env ALLOW_NONE_AUTHENTICATION=yes --user 1001 "$STELE_IMAGE" \
    sh -ec 'cd /opt/bitnami/scripts/etcd; ./setup.sh; exec ./entrypoint.sh ./run.sh'
run_briefly "Bitnami's variables switched off" --env ETCD_ROOT_PASSWORD=secret \
    --env STELE_BITNAMI_VARIABLES=no "$STELE_IMAGE"

for user in 0:0 1000:1000 123456:0; do
    hardened=(--user "$user" --cap-drop ALL --security-opt no-new-privileges)
    run_briefly "hardened, as $user" "${hardened[@]}" --read-only "$STELE_IMAGE"
    run_briefly "hardened, as $user, with a new volume" "${hardened[@]}" --read-only --volume /etcd-data \
        "$STELE_IMAGE" --data-dir /etcd-data
    run_briefly "hardened, as $user, with Bitnami's variables" "${hardened[@]}" \
        --env ALLOW_NONE_AUTHENTICATION=yes "$STELE_IMAGE"
done
run_briefly "Bitnami's variables and a read-only root" --read-only --env ALLOW_NONE_AUTHENTICATION=yes "$STELE_IMAGE"
for folder in /var/lib/etcd/data /bitnami/etcd/data; do
    run_briefly "the user's own $folder" --user 1000:1000 --tmpfs "$folder:uid=1000" "$STELE_IMAGE" --data-dir "$folder"
done

start "$STELE_IMAGE" --data-dir /etcd-data
wait_until_healthy "$container"
expect 'the data is private' '' "$(docker exec "$container" find /etcd-data -mindepth 1 -maxdepth 1 ! -empty -perm /077)"
expect 'one binary with three names' 3 "$(docker exec "$container" stat --format %h /usr/local/bin/stele)"
for name in etcd etcdutl; do
    docker cp "$container:/usr/local/bin/$name" "$scratch/"
    expect "docker cp of $name" 'regular file' "$(LC_ALL=C stat --format %F "$scratch/$name")"
done

expect "Bitnami's image without a password" 1 "$(docker run --rm --env ALLOW_NONE_AUTHENTICATION=no "$STELE_IMAGE" \
    2>&1 | grep --count 'The ETCD_ROOT_PASSWORD environment variable is empty or not set')"

# No program of the base image may hide a command. `healthcheck` is the image's own script.
commands=$(docker exec "$container" stele --help | sed -n '/^Commands:/,/^$/s/^  \([a-z-]\+\) .*/\1/p' | grep -vx healthcheck)
for name in $commands; do
    expect "the command $name" "$(docker exec "$container" stele "$name" --help)" \
        "$(docker exec "$container" entry "$name" --help)"
done
expect 'a shell' hello "$(docker run --rm "$STELE_IMAGE" sh -c 'echo hello')"

docker run --rm "$STELE_IMAGE" grep --quiet jemalloc /usr/share/doc/stele/NOTICES
echo 'ok licence notices'
