# shellcheck shell=bash
# Functions for jobs that were written for Bitnami's image, such as the chart's defragmentation job.

# The password and the certificates reach etcdctl as variables, because flags show in the process list.
# shellcheck source=docker/etcdctl-login
source etcdctl-login
# The jobs' endpoints have no scheme, and then this variable would turn TLS on.
[[ -n ${ETCD_CERT_FILE:-} || ${ETCD_AUTO_TLS:-} == true ]] || unset ETCDCTL_INSECURE_SKIP_TLS_VERIFY

# Prints etcdctl's remaining flags. Bitnami's chart asks to skip the verification of the server, which
# is left to etcdctl-login.
etcdctl_auth_norbac_flags() {
    local extra=${ETCD_EXTRA_AUTH_FLAGS:-} flag
    [[ ${ETCD_AUTO_TLS:-} != true ]] || extra+=" --insecure-transport=false"
    for flag in ${extra//[,;]/ }; do
        [[ $flag == --insecure-skip-tls-verify* ]] || printf '%s ' "$flag"
    done
}

etcdctl_auth_flags() { etcdctl_auth_norbac_flags; }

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
