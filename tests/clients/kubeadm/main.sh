#!/usr/bin/env bash
# Runs the commands of docs/operate/kubeadm.md under real kubeadm, kubelet and containerd, with the real
# image, on three nodes that are made of namespaces. Needs root and micromamba; see setup.sh.
#
#   tests/clients/kubeadm/main.sh REFERENCE [OPTION...] [STEP...]
#
# `--help` lists the steps, and steps.py has their checks.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/setup.sh"
# These install etcd 3.5.21 and 3.6.5.
FIRST_VERSION=1.33.4
NEXT_VERSION=1.34.3

python3 -B "$here/main.py" --check-options "${@:2}"
[[ " $* " != *' --help '* ]] || exit 0

prepare
add_kubernetes $FIRST_VERSION
add_kubernetes $NEXT_VERSION
tag=$(sed -n 's/^repository=.* tag=//p' "$repository/docs/operate/kubeadm.md")
add_stele "$repository" k8s.test/stele:latest "registry.example/stele/etcd:$tag"
run_with_nodes "$here/main.py" --versions $FIRST_VERSION $NEXT_VERSION "${@:2}"
