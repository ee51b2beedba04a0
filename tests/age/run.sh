#!/usr/bin/env bash
# Runs main.py on a tmpfs, with its own network and processes. Needs root or user namespaces.
#
#   tests/age/run.sh TARGET_DIRECTORY [CASE]...
set -euo pipefail
target=$(realpath "${1:?the target directory}")
stele=$(realpath -e "${STELE_BINARY:?the server}")
former=${STELE_AGE_FORMER_BINARY:+$(realpath -e "$STELE_AGE_FORMER_BINARY")}
aged=$(realpath -m "${STELE_AGE_DIRECTORY:-$target/age/small-files}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source scripts/apt.sh
PATH=$PATH:/usr/sbin
# The last release that piles up small files. It does not change with scripts/former.sh.
SMALL_FILES_COMMIT=d878bd73b9c11bd2a9d5600bcb336f729f9a0f87

packages=()
command -v ip >/dev/null || packages+=(iproute2)
command -v cc >/dev/null || packages+=(gcc libc6-dev)
python3 -c 'import ctypes, http.client' 2>/dev/null || packages+=(python3)
install_packages "${packages[@]}"

cases=${*:2}
if [[ -z $former && ! -e $aged/hash && (-z $cases || " $cases" == *" h"*) ]]; then
    former=$(scripts/build-former.sh "$target" $SMALL_FILES_COMMIT)
fi

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$scratch/data" "$target/age/logs"
cc -O2 -shared -fPIC -Wall -Wextra -Werror -o "$scratch/clock.so" tests/age/clock.c

namespaces=(--net --pid --mount-proc --kill-child)
((EUID == 0)) || namespaces+=(--map-root-user)
# The empty environment keeps the caller's proxies and server options out.
env --ignore-environment PATH="$PATH" PYTHONPATH=tests/clients/kubernetes:tests/hosts TMPDIR="$scratch/data" \
    setpriv --pdeathsig KILL unshare "${namespaces[@]}" \
    sh -ec 'ip link set lo up; mount -t tmpfs -o size=16g tmpfs "$TMPDIR"; exec "$@"' sh \
    python3 -B tests/age/main.py --stele "$stele" --former "$former" --etcdctl "$target/reference/etcdctl" \
    --library "$scratch/clock.so" --aged "$aged" --logs "$target/age/logs" "${@:2}"
