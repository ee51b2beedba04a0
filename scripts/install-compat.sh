#!/usr/bin/env bash
# Installs what `make compat` needs beside the build: Go (real etcd and its
# tools, Go's client, the examples), Python with venv, Java with Maven and Node with npm
# (their clients), protoc (the Rust client generates its messages with it), curl (the
# tour), Chromium (the page). Does nothing when all is there.
#
# Prints, as its only line on stdout, the directory that holds the `go` to use.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
source "$here/apt.sh"

packages=()
python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3 python3-venv)
command -v curl >/dev/null || packages+=(curl)
command -v javac >/dev/null || packages+=(default-jdk-headless)
command -v mvn >/dev/null || packages+=(maven)
command -v protoc >/dev/null || packages+=(protobuf-compiler)
[[ -e /usr/include/google/protobuf/struct.proto || -n ${PROTOC:-} ]] || packages+=(libprotobuf-dev)
command -v npm >/dev/null || packages+=(nodejs npm)
command -v chromium >/dev/null || packages+=(chromium)
install_packages "${packages[@]}"

"$here/install-go.sh"
