# shellcheck shell=bash
# Functions for jobs that were written for Bitnami's image, such as the chart's defragmentation job.

# Prints etcdctl's flags for TLS.
etcdctl_auth_norbac_flags() {
    local extra=${ETCD_EXTRA_AUTH_FLAGS:-}
    [[ ${ETCD_AUTO_TLS:-} != true ]] || extra+=" --insecure-transport=false --insecure-skip-tls-verify"
    echo "${ETCD_CERT_FILE:+--cert=$ETCD_CERT_FILE}" "${ETCD_KEY_FILE:+--key=$ETCD_KEY_FILE}" \
        "${ETCD_TRUSTED_CA_FILE:+--cacert=$ETCD_TRUSTED_CA_FILE}" "${extra//[,;]/ }"
}

# Prints etcdctl's flags for TLS and for logging in as root.
etcdctl_auth_flags() {
    echo "${ETCD_ROOT_PASSWORD:+--user=root:$ETCD_ROOT_PASSWORD}" "$(etcdctl_auth_norbac_flags)"
}

# Prints HOST:PORT of each pod, separated by commas. The headless service has an address per pod.
# With the argument `true`, this pod is left out.
etcdctl_get_endpoints() {
    local url=${ETCD_ADVERTISE_CLIENT_URLS:-:2379} skipped=
    url=${url%%,*}
    [[ ${1:-} != true ]] || skipped=$MY_POD_NAME
    getent ahosts "$ETCD_CLUSTER_DOMAIN" |
        awk -v set="$MY_STS_NAME" -v suffix=".$ETCD_CLUSTER_DOMAIN:${url##*:}" -v skipped="$skipped" \
            '!seen[$1]++ { pod = set "-" count++; if (pod != skipped) print pod suffix }' |
        paste -sd , -
}
