#!/usr/bin/env bash
# Tests the rules of the chart, the image's scripts and the steps for kubeadm that protect the data and the
# quorum. It needs no container engine and no Kubernetes, unlike `make docker-test`, `chart` and `kubeadm`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

tests/image/entry.sh
for part in chart members probes swarm kubeadm; do
    tests/clients/containers/$part.sh
done
