#!/usr/bin/env bash
# Builds the generated clients, and runs main.py with them in namespaces of its own. Needs root.
#
#   tests/clients/generated/failover/main.sh REFERENCE_DIRECTORY [CASE]...
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
reference=$(realpath "${1:?the folder of etcd and etcdctl}")
stele=$(realpath "${STELE_BINARY:?the server}")
cd "$here/../../../.."
source scripts/apt.sh
source "$here/../build.sh"
((EUID == 0)) || { echo 'This suite needs root, to give each member a group of its own.' >&2 && exit 1; }

command -v nft >/dev/null || install_packages nftables
command -v ip >/dev/null || install_packages iproute2
scripts/install-fuse.sh
go=$(scripts/install-compat.sh)
PATH=$go:$PATH
built=$(mktemp -d)
trap 'rm -rf "$built"' EXIT

run_go_block 1 "$built"
build_go_example "$built"
add_go_probe "$built"
CGO_ENABLED=0 go -C "$built" build -mod=mod -o bin/ ./probe
go -C tests/clients/go/failover build -o "$built/bin/clientv3" ./probe

build_typescript_example "$built/typescript"
generate_python "$built"
cp "$here"/../probes/probe.{js,py} tests/clients/javascript/package*.json "$built"
npm ci --prefix "$built" --silent --ignore-scripts --no-audit --no-fund
mvn --quiet --batch-mode --file tests/clients/java/pom.xml dependency:copy-dependencies -DoutputDirectory="$built/lib"
javac -d "$built" -cp "$built/lib/*" "$here/../probes/Probe.java"
cc -O2 -o "$built/bin/slow_disk" tests/robustness/conditions/slow_disk.c -pthread -lfuse3

# The empty environment keeps the caller's proxies and server options out.
env --ignore-environment PATH="$PATH" PYTHONPATH="tests/clients/kubernetes:$built" TMPDIR="$built" \
    unshare --net --pid --mount-proc --kill-child \
    python -B -u "$here/main.py" --built "$built" --stele "$stele" --reference "$reference" "${@:2}"
