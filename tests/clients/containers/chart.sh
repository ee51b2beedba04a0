#!/usr/bin/env bash
# Checks what the real `helm template` renders: volumes and root's password stay, members are removed
# before their pods stop, neither a probe nor a disruption budget takes the quorum away, and the peer
# port is closed. What the chart chooses by looking at a cluster is left to `make chart`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
helm=$(scripts/install-helm.sh)
RETENTION=persistentVolumeClaimRetentionPolicy
OWN_SECRET=auth.peer.secureTransport=true,auth.peer.existingSecret=mine
ALLOW_CLIENTS=networkPolicy.allowExternal=true

# Generating the key for tokens would take seconds.
template() {
    env -i KUBECONFIG=/dev/null "$helm" template db docker/helm/etcd --set auth.token.enabled=false "$@"
}

# render [OPTION]...: prints all objects. Without a cluster, the chart needs these values.
render() { template --set $OWN_SECRET,$ALLOW_CLIENTS "$@"; }

# object KIND [OPTION]...: prints the objects of that kind.
object() { render "${@:2}" | awk -v kind="\nkind: $1\n" 'BEGIN { RS = "\n---" } index($0, kind)'; }

# field NAME: prints the values of the fields with that name, at any depth.
field() { sed -n "s|^[ -]*$1: ||p"; }

# probe NAME [OPTION]...: prints that probe of the members' container. Its fields have a deeper indent.
probe() {
    object StatefulSet "${@:2}" | awk -v name="$1:" '!/^           / { inside = $1 == name } inside'
}

policy() { object StatefulSet "$@" | field 'when[A-Za-z]*' | xargs; }
equals "by default" "Retain Retain" "$(policy --set replicaCount=3)"
equals "a chosen policy" "Retain Delete" "$(policy --set $RETENTION.whenScaled=Delete)"
equals "no pods" "Retain Retain" "$(policy --set replicaCount=0,$RETENTION.whenScaled=Delete)"
equals "the reused values of an older chart" "Retain Retain" \
    "$(policy --set $RETENTION.whenScaled=Delete,$RETENTION.honorWhenScaled=null)"
pass "volumes stay, unless their deletion is chosen"

equals "the secret's policy" keep "$(object Secret | field helm.sh/resource-policy)"
pass "a generated password outlasts an uninstall"

# A rollback runs the hooks of the revision that it returns to, which may be the installation.
equals "an installation's hooks" pre-upgrade,pre-rollback "$(object Job | field helm.sh/hook)"
equals "an upgrade's hooks" pre-upgrade,pre-rollback "$(object Job --is-upgrade | field helm.sh/hook)"
equals "the job's command" '[members, leave, db-etcd, "2"]' "$(object Job --set replicaCount=2 | field command)"
equals "a job for no pods" "" "$(object Job --is-upgrade --set replicaCount=0)"
pass "surplus members are removed before an upgrade and a rollback"

job=$(object Job --set 'image.pullSecrets[0]=registry-key,image.pullPolicy=Never' \
    --set 'tolerations[0].key=dedicated,nodeSelector.disk=fast')
for setting in 'name: registry-key' 'imagePullPolicy: Never' 'key: dedicated' 'disk: fast'; do
    contains "the job's settings" "$setting" "$job"
done
pass "the job can start where the members can"

budget() { object PodDisruptionBudget --set "replicaCount=$1" | field minAvailable; }
equals "two pods" "" "$(budget 2)"
equals "three pods" 2 "$(budget 3)"
equals "four pods" 3 "$(budget 4)"
pass "a drain is possible, and leaves a majority"

delay() { probe readinessProbe --set replicaCount=3 "$@" | field initialDelaySeconds; }
equals "the delay of readiness" 30 "$(delay)"
equals "a chosen delay of 0" 0 "$(delay --set readinessProbe.initialDelaySeconds=0)"
equals "the values of an older chart" 30 \
    "$(delay --set readinessProbe.initialDelaySeconds=0,readinessProbe.successThreshold=1)"
pass "a rolling update waits for the DNS cache"

equals readinessProbe '[healthcheck, "2379"]' "$(probe readinessProbe | field command)"
for name in livenessProbe startupProbe; do
    contains $name /proc/net/tcp "$(probe $name --set startupProbe.enabled=true | field command)"
done
pass "only readiness needs a quorum"

fails_with "an unknown scheme" auth.peer.secureTransport template --set $ALLOW_CLIENTS,auth.peer.existingSecret=mine
fails_with "unknown policies" networkPolicy.allowExternal template --set $OWN_SECRET
fails_with "a new CA for peers" auth.peer.existingSecret render --set auth.peer.existingSecret=
fails_with "a new CA for clients" auth.client.existingSecret \
    render --set auth.client.secureTransport=true,auth.client.useAutoTLS=true
pass "without a cluster, the chart neither guesses nor generates a CA"

for check in auth.client.enableAuthentication=true auth.client.caFilename=ca.crt; do
    fails_with "$check without TLS" "need a CA" render --set $check
    fails_with "$check without a CA" "need a CA" render --set $check,auth.client.secureTransport=true,auth.client.useAutoTLS=true
done
pass "a check of the clients is not dropped silently"

# variable NAME [OPTION]...: prints the value of that variable of the members.
variable() { object StatefulSet "${@:2}" | sed -n "/name: $1\$/{n;p}" | field value; }
equals "the peers' CA" /opt/etcd/certs/peer/ca.crt "$(variable ETCD_PEER_TRUSTED_CA_FILE)"
equals "the peers' name" '$(MY_POD_NAME).db-etcd-headless.default.svc.other.test' \
    "$(variable ETCD_PEER_CERT_ALLOWED_HOSTNAME --set clusterDomain=other.test)"
equals "names that the user has chosen" "" \
    "$(variable ETCD_PEER_CERT_ALLOWED_HOSTNAME --set 'extraEnvVars[0].name=ETCD_PEER_CERT_ALLOWED_CN')"
equals "the job's secrets" "" "$(object Job | field secretName)"
pass "only the members have a certificate that the peer port accepts"

equals "a release without TLS" http://0.0.0.0:2380 \
    "$(variable ETCD_LISTEN_PEER_URLS --set auth.peer.secureTransport=false)"
pass "a release can keep its scheme"

equals "the Services' ports" "client client peer" "$(object Service | field targetPort | xargs)"
# Prints the ports of each rule in one line, and the components from which the rule admits them.
rules() {
    object NetworkPolicy "$@" | sed '1,/ingress:/d' | tr -d '{},' |
        awk '/^    - / && NR > 1 { print "" } /port:|component:/ { sub(/^[ -]*(app.kubernetes.io.)?/, ""); printf " %s;", $0 }' |
        cut -c 2-
}
equals "the policy" "component: etcd; port: 7000;
port: 2379; port: 1 endPort: 6999; port: 7001 endPort: 65535;" "$(rules --set containerPorts.peer=7000)"
equals "beside the user's policies" "component: etcd; port: 2380;
port: 2379; component: etcd; component: leave;" "$(rules --set networkPolicy.allowExternal=false)"
equals "values without the switch" "$(rules)" "$(rules --set networkPolicy.enabled=null)"
equals "no policy" "" "$(object NetworkPolicy --set networkPolicy.enabled=false)"
pass "only the members reach the peer port, and the other ports stay as they are"
echo "chart: $passed passed, 0 failed"
