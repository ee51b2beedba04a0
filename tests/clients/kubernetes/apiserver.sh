#!/usr/bin/env bash
# Prints the path of kube-apiserver: STELE_KUBE_APISERVER, or else conda-forge's build, which
# micromamba installs below the target directory. Debian has no package of it.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
KUBERNETES_VERSION=1.34.3
installed=${CARGO_TARGET_DIR:-$repository/target}/kubernetes/$KUBERNETES_VERSION
apiserver=${STELE_KUBE_APISERVER:-$installed/bin/kube-apiserver}

die() {
    echo "kubernetes: $*" >&2
    exit 1
}

if [[ -z ${STELE_KUBE_APISERVER:-} && ! -x $apiserver ]]; then
    command -v micromamba >/dev/null ||
        die "install micromamba, or set STELE_KUBE_APISERVER to the binary of kube-apiserver"
    micromamba create --quiet --yes --no-deps --prefix "$installed" --channel conda-forge \
        "kubernetes-server=$KUBERNETES_VERSION" >&2
fi
[[ -x $apiserver ]] || die "there is no kube-apiserver at $apiserver"
echo "$apiserver"
