#!/usr/bin/env bash
# Tests the Helm chart with the real image, on three nodes of kubeadm with kube-proxy, CoreDNS and
# kube-network-policies. Needs root and micromamba; see ../kubeadm/setup.sh.
#
#   tests/clients/chart/main.sh REFERENCE [OPTION...] [SCENARIO...]
#
# After each step, every pod must have all acknowledged keys, the members must match the pods, and no
# claim may be gone. `--help` lists the options and the scenarios.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../kubeadm/setup.sh"
VERSION=1.34.3
HELM_VERSION=4.2.0
COREDNS_VERSION=1.8.4
POLICIES_VERSION=0.8.0
# The release 0.4.0, whose chart deletes volumes by default.
OLD_COMMIT=12d159a913a89cdacc699c83101bb2f6216f546b
# The release 0.7.0, the last whose peers are plain by default. STELE_FORMER_BINARY may name its server.
PLAIN_COMMIT=7e2d26e9b2f451ed1b33865775a54bd890b5bfaa

python3 -B "$here/main.py" --check-options "${@:2}"
[[ " $* " != *' --help '* ]] || exit 0
git -C "$repository" cat-file -e "$OLD_COMMIT^{commit}" ||
    die "the chart of 0.4.0 is not in this copy's git history; in a shallow clone, run 'git fetch --unshallow'"
plain_server=$(realpath "${STELE_FORMER_BINARY:-$("$repository/scripts/build-former.sh" "$target" $PLAIN_COMMIT)}")

prepare
add_kubernetes $VERSION
tools=chart-$HELM_VERSION-$COREDNS_VERSION
from_conda $tools kubernetes-helm=$HELM_VERSION coredns=$COREDNS_VERSION
cp "$target/kubernetes/$tools/bin/coredns" "$work/shared"
PATH=$target/kubernetes/$tools/bin:$target/kubernetes/nodes-$VERSION/bin:$PATH

policies=$target/kubernetes/policies-$POLICIES_VERSION
if [[ ! -x $policies/cmd ]]; then
    go=$("$repository/scripts/install-go.sh")/go
    CGO_ENABLED=0 GOBIN=$policies "$go" install sigs.k8s.io/kube-network-policies/cmd@v$POLICIES_VERSION
fi
cp "$policies/cmd" "$work/shared/kube-network-policies"

mkdir "$work/old" "$work/plain"
git -C "$repository" archive "$OLD_COMMIT" | tar --extract --directory "$work/old"
git -C "$repository" archive "$PLAIN_COMMIT" | tar --extract --directory "$work/plain"
add_stele "$work/old" k8s.test/stele:old
server=$plain_server add_stele "$work/plain" k8s.test/stele:plain
add_stele "$repository" k8s.test/stele:latest
run_with_nodes "$here/main.py" --version $VERSION "${@:2}"
