#!/usr/bin/env bash
# Installs any missing tools for `make compat`: Go (for real etcd, its tools, the Go client and the
# examples), Python with venv, Java with Maven, Node with npm, protoc (for the Rust client), curl
# (for the tour) and Chromium (for the browser test).
#
# The only output on stdout is the directory of the `go` binary to use.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
source "$here/apt.sh"

packages=()
python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3 python3-venv)
command -v curl >/dev/null || packages+=(curl)
command -v openssl >/dev/null || packages+=(openssl)
command -v javac >/dev/null || packages+=(default-jdk-headless)
command -v mvn >/dev/null || packages+=(maven)
command -v protoc >/dev/null || packages+=(protobuf-compiler)
[[ -e /usr/include/google/protobuf/struct.proto || -n ${PROTOC:-} ]] || packages+=(libprotobuf-dev)
command -v npm >/dev/null || packages+=(nodejs npm)
command -v chromium >/dev/null || packages+=(chromium)
install_packages "${packages[@]}"

"$here/install-go.sh"
