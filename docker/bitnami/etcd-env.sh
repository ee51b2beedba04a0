# shellcheck shell=bash disable=SC2034
# Sets the variables that jobs written for Bitnami's image expect from this file. The defaults
# are not exported: the server has them already, and they would conflict with its flags.
if [[ -n ${ETCD_ROOT_PASSWORD_FILE:-} ]]; then
    ETCD_ROOT_PASSWORD=$(<"$ETCD_ROOT_PASSWORD_FILE")
fi
: "${ETCD_ROOT_PASSWORD=}" "${ETCD_ON_K8S:=no}" "${ETCD_DATA_DIR:=/bitnami/etcd/data}"
: "${ETCD_SNAPSHOTS_DIR:=/snapshots}" "${ETCD_SNAPSHOT_HISTORY_LIMIT:=1}"
ETCD_VOLUME_DIR=/bitnami/etcd
ETCD_BIN_DIR=/opt/bitnami/etcd/bin
ETCD_CONF_FILE=/opt/bitnami/etcd/conf/etcd.yaml
