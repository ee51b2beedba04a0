#!/usr/bin/env bash
# Prints the path of Helm, which micromamba or conda installs from conda-forge below the target
# directory. Debian has no package.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
HELM_VERSION=4.2.0
installed=${CARGO_TARGET_DIR:-$repository/target}/clients/helm-$HELM_VERSION

if [[ ! -x $installed/bin/helm ]]; then
    if ! installer=$(command -v micromamba || command -v conda); then
        echo "The test of the chart takes Helm from conda-forge: install micromamba or conda." >&2
        exit 1
    fi
    "$installer" create --quiet --yes --no-deps --prefix "$installed" --override-channels --channel conda-forge \
        "kubernetes-helm=$HELM_VERSION" >&2
fi
echo "$installed/bin/helm"
