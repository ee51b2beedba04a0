#!/usr/bin/env bash
# Installs what the two programs of this folder need, and runs one of them.
#
#   main.sh soak REFERENCE [OPTION]...     a whole control plane under faults; see soak.py
#   main.sh bench REFERENCE [OPTION]...    consistent lists through kube-apiserver; see bench.py
#
# REFERENCE is the directory of `make etcd`. The option --help lists the others.
#
# STELE_BINARY          another build of stele
# STELE_KUBE_APISERVER  the binary of kube-apiserver; by default micromamba installs conda-forge's.
#                       kube-controller-manager and kube-scheduler must be in the same folder.
#
# A failed run leaves the logs and the members' data in a folder below kubernetes/ in the target
# directory.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$(cd "$here/../../../.." && pwd)
source "$repository/scripts/apt.sh"
program=${1:?the program: soak or bench}
reference=$(cd "${2:?the directory of real etcd and etcdctl}" && pwd)
target=${CARGO_TARGET_DIR:-$repository/target}
server=${STELE_BINARY:-$target/release/stele}

die() {
    echo "kubernetes: $*" >&2
    exit 1
}

[[ $program == soak || $program == bench ]] || die "unknown program $program: choose soak or bench"
[[ -x $server ]] || die "there is no server at $server (make server builds it)"

missing=()
command -v python3 >/dev/null || missing+=(python3)
command -v openssl >/dev/null || missing+=(openssl)
install_packages "${missing[@]}"
apiserver=$("$here/../apiserver.sh")
# Seven ports for each of the two targets.
first_port=$("$repository/scripts/free-ports.sh" 14)
options=(
    --etcd "$reference/etcd" --stele "$server" --etcdctl "$reference/etcdctl"
    --apiserver "$apiserver" --work "$target/kubernetes" --first-port "$first_port"
)
if [[ $program == soak ]]; then
    kwok=$("$here/kwok.sh")
    options+=(--kwok "$kwok")
fi

# The servers refuse to start if an option is set by both a variable and a flag.
for name in "${!ETCD@}"; do unset "$name"; done
export PYTHONPATH=$here/..
exec setpriv --pdeathsig TERM python3 -B "$here/$program.py" "${options[@]}" "${@:3}"
