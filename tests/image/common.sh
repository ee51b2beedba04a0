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

finish() {
    local code=$?
    set +e
    for container in $(docker ps --all --quiet --filter "label=$label"); do
        ((code == 0)) || docker logs --tail 20 "$container" >&2
        remove "$container"
    done
    if [[ -n $yaml ]]; then
        ((code == 0)) || compose logs --tail 50 >&2
        compose down --volumes
    fi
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
    for _ in {1..60}; do
        "$@" >"$scratch/last" 2>&1 && echo "ok $what" && return
        sleep 0.5
    done
    cat "$scratch/last" >&2
    echo "docker-test.sh: $what: not in time" >&2
    return 1
}
