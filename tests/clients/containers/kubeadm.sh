#!/usr/bin/env bash
# Checks that the manual's move first names stele's image in kubeadm's configuration. Otherwise an
# upgrade does not renew the store's certificates. Functions stand in for kubectl and kubeadm.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
source tests/support/page.sh
definitions=$(code_block docs/operate/kubeadm.md 'Prepare the nodes' 1)
first_step=$(code_block docs/operate/kubeadm.md 'Move from etcd' 1)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"

# Its output for a patch is the patch itself.
kubectl() { if [[ $1 == patch ]]; then echo "$*"; fi; }
kubeadm() { if [[ $* == 'init phase upload-config kubeadm --config '* ]]; then echo "$(<"$6")" >uploaded; fi; }
export -f kubectl kubeadm

# Without a path, no step can reach a real node's files or programs.
PATH=$scratch "$BASH" -ec "$definitions"$'\n'"$first_step"
contains "the uploaded configuration" 'etcd: {local: {imageRepository: registry.example/stele' "$(<uploaded)"
pass "a move begins with kubeadm's configuration"
echo "kubeadm: $passed passed, 0 failed"
