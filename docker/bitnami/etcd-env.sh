# shellcheck shell=bash disable=SC2034
# Jobs written for Bitnami's image source this file for their variables. The defaults are not
# exported: the server has them built in, and as variables they would conflict with its flags.
if [[ -n ${ETCD_ROOT_PASSWORD_FILE:-} ]]; then
    ETCD_ROOT_PASSWORD=$(<"$ETCD_ROOT_PASSWORD_FILE")
fi
: "${ETCD_ROOT_PASSWORD=}" "${ETCD_ON_K8S:=no}" "${ETCD_DATA_DIR:=/bitnami/etcd/data}"
: "${ETCD_SNAPSHOTS_DIR:=/snapshots}" "${ETCD_SNAPSHOT_HISTORY_LIMIT:=1}"
ETCD_VOLUME_DIR=/bitnami/etcd
ETCD_BIN_DIR=/opt/bitnami/etcd/bin
ETCD_CONF_FILE=/opt/bitnami/etcd/conf/etcd.yaml
