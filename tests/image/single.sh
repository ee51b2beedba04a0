#!/usr/bin/env bash
# docker/single.yaml: one member is used, killed, stopped and started again.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

yaml=docker/single.yaml
compose up -d
container=$(compose ps -q stele)
wait_until_healthy "$container"
expect 'the published ports' '2379/tcp -> 127.0.0.1:2379' "$(docker port "$container")"
expect put OK "$(etcdctl put greeting hello)"
expect get $'greeting\nhello' "$(etcdctl get greeting)"
etcdctl endpoint health
etcdctl member list
expect 'user in the container' 'uid=1001(etcd) gid=1001(etcd) groups=1001(etcd)' "$(docker exec "$container" id)"
expect 'name of the process' etcd "$(docker exec "$container" cat /proc/1/comm)"
expect 'etcdctl in the container' $'greeting\nhello' "$(docker exec "$container" etcdctl get greeting)"

docker kill "$container" >/dev/null
docker start "$container" >/dev/null
wait_until_healthy "$container"
expect 'after a kill' $'greeting\nhello' "$(etcdctl get greeting)"

compose stop
expect 'exit code after SIGTERM' 0 "$(docker inspect --format '{{.State.ExitCode}}' "$container")"
compose up -d
container=$(compose ps -q stele)
wait_until_healthy "$container"
expect 'after a stop' $'greeting\nhello' "$(etcdctl get greeting)"
