#!/usr/bin/env bash
# Prints the folder with llvm-cov and llvm-profdata, and installs conda-forge's build if it is missing.
# The format of profiles changes between major versions, so the tools have that of rustc's LLVM.
#
#   scripts/install-llvm-tools.sh DIRECTORY
set -euo pipefail
major=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
installed=${1:?where the tools are kept}/llvm-$major

if [[ ! -f $installed/complete ]]; then
    if ! installer=$(command -v micromamba || command -v conda); then
        echo "install-llvm-tools.sh: LLVM's tools come from conda-forge; install micromamba or conda" >&2
        exit 1
    fi
    rm -rf "$installed"
    "$installer" create --quiet --yes --prefix "$installed" --override-channels --channel conda-forge \
        "llvm-tools=$major" >&2
    touch "$installed/complete"
fi
echo "$installed/bin"
