#!/bin/bash
# The snapshot job of Bitnami's chart. Saves db-<time> from the first healthy pod, and keeps
# ETCD_SNAPSHOT_HISTORY_LIMIT older files beside it.
set -euo pipefail
# shellcheck source=docker/bitnami/etcd-env.sh
source /opt/bitnami/scripts/etcd-env.sh
# shellcheck source=docker/bitnami/libetcd.sh
source /opt/bitnami/scripts/libetcd.sh

fail() {
    echo "snapshot.sh: $1" >&2
    exit 1
}

save() {
    local scheme=http addresses address
    [[ -z ${ETCD_CERT_FILE:-} && ${ETCD_AUTO_TLS:-} != true ]] || scheme=https
    addresses=$(etcdctl_get_endpoints false) || return
    for address in ${addresses//,/ }; do
        export ETCDCTL_ENDPOINTS=$scheme://$address
        etcdctl endpoint health && etcdctl snapshot save "$1" && return
    done
    return 1
}

[[ $ETCD_SNAPSHOT_HISTORY_LIMIT =~ ^[0-9]+$ ]] ||
    fail "ETCD_SNAPSHOT_HISTORY_LIMIT is '$ETCD_SNAPSHOT_HISTORY_LIMIT', must be a number of files"
mkdir -p "$ETCD_SNAPSHOTS_DIR"
new=$ETCD_SNAPSHOTS_DIR/db-$(date --utc +%F_%H-%M)
save "$new" || fail "no snapshot could be saved from the pods of $ETCD_CLUSTER_DOMAIN"

# File names sort by time. An interrupted download (.part) does not count towards the limit.
for file in "$ETCD_SNAPSHOTS_DIR"/db-*; do
    [[ $file == "$new" || $file == *.part ]] || printf '%s\0' "$file"
done | head --zero-terminated --lines "-$ETCD_SNAPSHOT_HISTORY_LIMIT" | xargs --null rm -f
