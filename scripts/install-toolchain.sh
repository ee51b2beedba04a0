#!/usr/bin/env bash
# Prints the folder of the toolchain that builds the portable binaries: conda-forge's Rust and GCC
# for amd64 and arm64, with the headers and libraries of an old glibc. Installs it if it is missing.
#
#   STELE_CACHE   where the toolchain is kept (default: ~/.cache/stele)
set -euo pipefail
RUST=1.94.0
GCC=14.3.0
# That of RHEL 8 and Debian 10. docs/start/install.md states it too.
GLIBC=2.28
folder=${STELE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/stele}/toolchain/rust$RUST-gcc$GCC-glibc$GLIBC

if [[ ! -f $folder/complete ]]; then
    if ! installer=$(command -v micromamba || command -v conda); then
        echo "The portable build takes its compilers from conda-forge: install micromamba or conda." >&2
        echo "To pack a binary for this machine only: make server dist STELE_BINARY=target/release/stele" >&2
        exit 1
    fi
    rm -rf "$folder"
    "$installer" create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge \
        "rust=$RUST" rust-std-{x86_64,aarch64}"-unknown-linux-gnu=$RUST" \
        gxx_impl_linux-{64,aarch64}"=$GCC" sysroot_linux-{64,aarch64}"=$GLIBC" >&2
    touch "$folder/complete"
fi
echo "$folder"
