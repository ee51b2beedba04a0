#!/usr/bin/env bash
# Prints a folder with the binary `kwok` and its configuration `stages.yaml`. It builds them once,
# below the target directory. Neither Debian nor conda-forge has a package of kwok.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../../.." && pwd)
KWOK_VERSION=v0.8.0
# kwok's own stages: nodes and pods become ready, and a deleted pod ends.
STAGES=(
    node/fast/node-initialize.yaml
    node/heartbeat-with-lease/node-heartbeat-with-lease.yaml
    pod/fast/pod-ready.yaml
    pod/fast/pod-delete.yaml
)
# Without a delay, rollouts would take all the CPU time that they can get.
POD_START_MILLISECONDS=2000
installed=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}/kubernetes/kwok-$KWOK_VERSION")

if [[ ! -f $installed/stages.yaml ]]; then
    go=$("$repository/scripts/install-go.sh")/go
    echo "Building $installed/kwok" >&2
    CGO_ENABLED=0 GOBIN=$installed "$go" install "sigs.k8s.io/kwok/cmd/kwok@$KWOK_VERSION"
    module=$("$go" env GOMODCACHE)/sigs.k8s.io/kwok@$KWOK_VERSION
    for stage in "${STAGES[@]}"; do
        echo ---
        cat "$module/kustomize/stage/$stage"
        if [[ $stage == */pod-ready.yaml ]]; then
            printf '  delay:\n    durationMilliseconds: %d\n' $POD_START_MILLISECONDS
        fi
    done >"$installed/stages.partial"
    mv "$installed/stages.partial" "$installed/stages.yaml"
fi
echo "$installed"
