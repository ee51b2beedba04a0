#!/usr/bin/env bash
# Unpacks the distribution's Prometheus and Jsonnet below the target directory, and prints the folder
# that has their usr/bin. They are not installed, because that would start a service.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tools=${CARGO_TARGET_DIR:-$repository/target}/clients/prometheus
mkdir -p "$tools"
cd "$tools"

download() { apt-get -o Acquire::Retries=3 download prometheus jsonnet libjsonnet0 >&2; }
if ! [[ -x usr/bin/prometheus && -x usr/bin/jsonnet ]]; then
    download || { apt-get update --quiet --quiet >&2 && download; }
    for package in *.deb; do dpkg --extract "$package" .; done
    rm -- *.deb
fi
pwd
