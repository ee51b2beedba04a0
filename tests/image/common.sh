# shellcheck shell=bash
# Shared by the image's tests, which scripts/docker-test.sh runs from the repository's root.
# When a test ends, its containers are removed; after a failure their logs are shown first.
set -euo pipefail
scratch=$(mktemp -d)
label=stele-test=$$
yaml=

compose() { docker compose -f "$yaml" "$@"; }
etcdctl() { "$ETCDCTL" --endpoints localhost:2379 "$@"; }
# Takes the arguments of `docker run` and sets `container`.
start() { container=$(docker run --detach --label "$label" "$@"); }
remove() { docker rm --force --volumes "$@" >/dev/null; }

# Builds a substitute for MinIO's image, so that no registry is needed. Its `mc` is only the health check.
make_s3_image() {
    export S3_IMAGE=stele-test-s3 S3_SECRET=only-for-tests
    mkdir "$scratch/s3"
    cp "$(scripts/install-s3.sh)" "$scratch/s3/minio"
    printf '#!/bin/sh\nexec wget -qO- http://127.0.0.1:9000/minio/health/cluster\n' >"$scratch/s3/mc"
    chmod +x "$scratch/s3/mc"
    printf 'FROM %s\nCOPY minio mc /usr/local/bin/\n' "$STELE_IMAGE" |
        docker build --quiet --tag $S3_IMAGE --file - "$scratch/s3"
}

# make_etcd_image BINARY: the same for etcd's image.
make_etcd_image() {
    ETCD_IMAGE=stele-test-etcd
    install -D "$1" "$scratch/etcd/etcd"
    printf 'FROM %s\nRUN rm /usr/local/bin/etcd\nCOPY etcd /usr/local/bin/\n' "$STELE_DROP_IN_IMAGE" |
        docker build --quiet --tag $ETCD_IMAGE --file - "$scratch/etcd"
}

# A test redefines this if it has more to remove. The argument is its exit code.
before_finish() { :; }

finish() {
    local code=$?
    set +e
    before_finish "$code"
    for container in $(docker ps --all --quiet --filter "label=$label"); do
        ((code == 0)) || docker logs --tail 20 "$container" >&2
        remove "$container"
    done
    if [[ -n $yaml ]]; then
        ((code == 0)) || compose logs --tail 50 >&2
        compose down --volumes
    fi
    docker volume ls --quiet --filter "label=$label" | xargs --no-run-if-empty docker volume rm >/dev/null
    docker network prune --force --filter "label=$label" >/dev/null
    rm -rf "$scratch"
    exit "$code"
}
trap finish EXIT

wait_until_healthy() {
    for _ in {1..120}; do
        [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == healthy ]] && return
        sleep 1
    done
    docker inspect --format '{{.Name}} did not become healthy: {{json .State}}' "$1" >&2
    return 1
}

# last_check_is CONTAINER PATTERN: matches "EXIT_CODE OUTPUT" of the latest health check.
last_check_is() {
    docker inspect --format '{{range .State.Health.Log}}{{.ExitCode}} {{json .Output}}{{println}}{{end}}' "$1" |
        grep . | tail -n 1 | tee /dev/stderr | grep --extended-regexp "^$2"
}

# expect TITLE EXPECTED ACTUAL
expect() {
    if [[ $2 != "$3" ]]; then
        printf 'docker-test.sh: %s: expected %q, got %q\n' "$1" "$2" "$3" >&2
        exit 1
    fi
    echo "ok $1"
}

# in_time TITLE COMMAND...: repeats a command that may fail while members come and go.
in_time() {
    local what=$1
    shift
    local deadline=$((SECONDS + 180))
    while ((SECONDS < deadline)); do
        "$@" >"$scratch/last" 2>&1 && echo "ok $what" && return
        sleep 0.5
    done
    cat "$scratch/last" >&2
    echo "docker-test.sh: $what: not in time" >&2
    return 1
}
