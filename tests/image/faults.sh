#!/usr/bin/env bash
# docker/faults.yaml: another container reaches the server and meets a fault. The file's own
# application is not started, because it needs a registry.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

yaml=docker/faults.yaml
compose up -d stele
wait_until_healthy "$(compose ps -q stele)"
beside() { docker run --rm --network "${COMPOSE_PROJECT_NAME}_default" "$STELE_IMAGE" "$@" --endpoints stele:2379; }
in_time 'the advertised address works' beside etcdctl endpoint health --cluster
beside stele fault add lose-reply --prefix /lost
is_lost() { [[ $(beside etcdctl put /lost value 2>&1) == *'request timed out'* ]]; }
is_applied() { [[ $(etcdctl get /lost --print-value-only) == value ]]; }
in_time 'a reply is lost' is_lost
in_time 'the write is applied' is_applied
