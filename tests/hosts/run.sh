#!/usr/bin/env bash
# Runs the suite on STELE_BINARY and STELE_REFERENCE_ETCD.
#
#   tests/hosts/run.sh virtual KERNEL_FOLDER    under qemu
#   tests/hosts/run.sh local                    on this machine's kernel; needs root or sudo
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../../scripts/apt.sh"
LOCAL_LIMIT_SECONDS=300

# The namespaces give the suite its own ports, and end all its processes with it.
run_locally() {
    local as_root=()
    ((EUID == 0)) || as_root=(sudo)
    "${as_root[@]}" timeout --foreground --verbose --signal KILL $LOCAL_LIMIT_SECONDS \
        setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child \
        sh -ec 'busybox ip link set lo up; exec /usr/bin/python3 -B "$0/main.py" local "$0"' "$suite"
}

packages=()
command -v busybox >/dev/null || packages+=(busybox)
command -v cc >/dev/null || packages+=(gcc libc6-dev)
/usr/bin/python3 -c 'import http.client' 2>/dev/null || packages+=(python3)
install_packages "${packages[@]}"

# The servers are copied, because an arbitrary user may not be able to read the originals.
suite=$(mktemp -d /tmp/stele-hosts.XXXXXX)
trap 'rm -rf "$suite"' EXIT
cp "${STELE_BINARY:?}" "$suite/stele"
cp "${STELE_REFERENCE_ETCD:?}" "$suite/etcd"
cp "$here"/*.py "$suite"
cc -shared -fPIC -Wall -Werror -o "$suite/emulate.so" "$here/emulate.c"
chmod -R a+rX "$suite"

case ${1:-} in
virtual) "$here/boot.sh" "${2:?the folder of the kernel}" "$suite" ;;
local) run_locally ;;
*)
    echo "usage: $0 virtual KERNEL_FOLDER | local" >&2
    exit 2
    ;;
esac
