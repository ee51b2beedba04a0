#!/usr/bin/env bash
# Runs the commands of docs/start/containers.md and docs/operate/compose.md, with the tests' own names
# for images, volumes and projects.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
# shellcheck source=tests/support/page.sh
source tests/support/page.sh

page=$PWD/docs/start/containers.md
has_console() { curl --silent --fail --output /dev/null "http://localhost:$1/console/"; }
before_finish() { docker rmi stele-test-explore &>/dev/null; }

# Starts a documented `docker run` in the background, and sets `container`.
start_documented() {
    eval "$(sed -E "s/^docker run/start/; s/-v stele:/-v /; s| stele( dev)?\$| $STELE_IMAGE\1|" <<<"$1")"
    wait_until_healthy "$container"
}

# Runs that code block of the section "Start the cluster".
run_compose_block() {
    local commands
    commands=$(code_block docs/operate/compose.md 'Start the cluster' "$1")
    eval "${commands//-p stele-cluster/-p $COMPOSE_PROJECT_NAME}"
    in_time "three members after block $1" etcdctl endpoint health --cluster
}

start_documented "$(grep --max-count 1 '^docker run' "$page")"
expect 'one member' OK "$(etcdctl put greeting hello)"
remove "$container"

start_documented "$(code_block "$page" 'A throwaway server' 1)"
in_time 'dev, through a published port' etcdctl put greeting hello
in_time "dev's console" has_console 2379
docker kill --signal INT "$container" >/dev/null
is_gone() { ! docker inspect "$container"; }
in_time 'Ctrl-C ends dev' is_gone

# The base image has no Go, so a script stands in for `go test`. It wrongly repeats a put after an error.
mkdir "$scratch/project"
cat >"$scratch/project/go" <<'SCRIPT'
#!/bin/sh
until stele put /counter 1; do :; done
stele get /counter --write-out json | grep '"version":1,'
SCRIPT
chmod +x "$scratch/project/go"
section='Explore in your test image'
code_block "$page" "$section" 1 |
    sed "s|^FROM .*|FROM ${RUNTIME_IMAGE:-debian:bookworm-slim}\nCOPY go /usr/local/bin/|; s|from=stele|from=$STELE_IMAGE|" \
        >"$scratch/project/Dockerfile.test"
commands=$(code_block "$page" "$section" 2)
status=0
env --chdir "$scratch/project" bash -ec "${commands//my-tests/stele-test-explore}" | tee "$scratch/report" || status=$?
expect 'the status of --explore' 1 $status
grep -e '--replay.*lose-reply' "$scratch/report"

yaml=docker/cluster.yaml
run_compose_block 1
expect put OK "$(etcdctl put greeting hello)"
expect 'the console by default' off "$(has_console 2379 || echo off)"
run_compose_block 2
for port in 2379 22379 32379; do in_time "the console on port $port" has_console $port; done
expect 'the data stays' hello "$(etcdctl get greeting --print-value-only)"
expect 'the console under a rebound name' 403 "$(curl --silent --output /dev/null --write-out '%{http_code}' --data '{}' \
    --header 'stele-console: 1' --header 'origin: http://rebound.test:2379' --header 'host: rebound.test:2379' \
    http://localhost:2379/console/api/Console.Session)"

published() { compose ps --quiet | xargs -n 1 docker port | sed 's/.* //' | sort | xargs; }
expect 'the ports by default' '127.0.0.1:22379 127.0.0.1:2379 127.0.0.1:32379' "$(published)"
etcdctl user add root:secret
etcdctl user grant-role root root
etcdctl auth enable
# A second address of loopback stands in for the host's address.
commands=$(code_block docs/operate/compose.md 'Connecting from other machines' 1 | sed 's/192\.0\.2\.7/127.0.0.2/g')
(eval "${commands//-p stele-cluster/-p $COMPOSE_PROJECT_NAME}")
expect 'the opened ports' '127.0.0.2:22379 127.0.0.2:2379 127.0.0.2:32379' "$(published)"
remote() { "$ETCDCTL" --endpoints 127.0.0.2:2379 "$@"; }
in_time 'a client discovers the opened members' remote --user root:secret endpoint health --cluster
expect 'no access without a login' 1 "$(remote get greeting 2>&1 | grep --count '^Error: .*user name is empty')"

# host_addresses [VARIABLE=VALUE]: counts the ports of the cluster and its monitoring by their address.
host_addresses() {
    env "$@" docker compose -f docker/cluster-auto.yaml -f docker/monitoring.yaml config |
        sed -n 's/^ *host_ip: //p' | sort | uniq -c | xargs
}
expect 'monitoring stays closed' '3 0.0.0.0 2 127.0.0.1' "$(host_addresses STELE_PUBLISH_ADDRESS=0.0.0.0)"
expect 'an advertised name opens nothing' '5 127.0.0.1' "$(host_addresses STELE_ADVERTISE_HOST=db.example)"
compose down --volumes

yaml=docker/single.yaml
ETCD_STELE_CONSOLE="read" compose up -d
in_time 'the console of one member' has_console 2379
