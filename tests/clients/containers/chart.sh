#!/usr/bin/env bash
# Checks what the real `helm template` renders: volumes and root's password stay, members are removed
# before their pods stop, and neither a probe nor a disruption budget takes the quorum away.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
helm=$(scripts/install-helm.sh)
RETENTION=persistentVolumeClaimRetentionPolicy

# render [OPTION]...: prints all objects. Generating the key for tokens would take seconds.
render() {
    env -i KUBECONFIG=/dev/null "$helm" template db docker/helm/etcd --set auth.token.enabled=false "$@"
}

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
echo "chart: $passed passed, 0 failed"
