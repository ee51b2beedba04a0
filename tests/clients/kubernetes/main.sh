#!/usr/bin/env bash
# Moves the three members of an etcd cluster to stele and back while a real kube-apiserver writes,
# lists and watches: first in place, then by replacing each member. main.py lists the checks.
#
#   tests/clients/kubernetes/main.sh REFERENCE    the directory of `make etcd`
#
# STELE_KUBERNETES_ROUNDS  how often to go to stele and back (default 1)
# STELE_KUBERNETES_ETCD    etcd's release: 3.7 (default), 3.6 or 3.5
# STELE_BINARY             another build of stele
# STELE_KUBE_APISERVER     the binary of kube-apiserver; by default micromamba installs conda-forge's
#
# A failed run leaves the logs and the members' data in a folder below kubernetes/ in the target
# directory.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$(cd "$here/../../.." && pwd)
source "$repository/scripts/apt.sh"
reference=$(cd "${1:?the directory of real etcd and etcdctl}" && pwd)
target=${CARGO_TARGET_DIR:-$repository/target}
server=${STELE_BINARY:-$target/release/stele}
release=${STELE_KUBERNETES_ETCD:-3.7}
rounds=${STELE_KUBERNETES_ROUNDS:-1}

die() {
    echo "kubernetes: $*" >&2
    exit 1
}

[[ $rounds =~ ^[1-9][0-9]*$ ]] || die "the number of rounds ($rounds) must be at least 1"
case $release in
3.7) etcd=$reference/etcd ;;
3.6 | 3.5)
    "$repository/scripts/fetch-etcd.sh" "$reference" "$release"
    etcd=$reference/etcd-$release
    ;;
*) die "unknown release $release: choose 3.7, 3.6 or 3.5" ;;
esac
[[ -x $server ]] || die "there is no server at $server (make server builds it)"

missing=()
command -v python3 >/dev/null || missing+=(python3)
command -v openssl >/dev/null || missing+=(openssl)
install_packages "${missing[@]}"
apiserver=$("$here/apiserver.sh")

# The servers refuse to start if an option is set by both a variable and a flag.
for name in "${!ETCD@}"; do unset "$name"; done
mkdir -p "$target/kubernetes"
work=$(mktemp -d "$target/kubernetes/run-XXXXXX")
# Copy the binary, so that a concurrent build cannot change it during the run.
cp "$server" "$work/stele"
python3 -B "$here/main.py" --etcd "$etcd" --stele "$work/stele" --etcdctl "$reference/etcdctl" \
    --apiserver "$apiserver" --work "$work" --rounds "$rounds" \
    --first-port "$("$repository/scripts/free-ports.sh" 7)" || die "failed; the logs are in $work"
rm -rf "$work"
