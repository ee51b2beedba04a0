#!/usr/bin/env bash
# Checks that the packages in the given folder need only what docs/start/install.md states.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
source "$repository/scripts/apt.sh"
source "$repository/scripts/elf.sh"
cd "${1:?the folder of make dist}"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR

glibc=$(grep -oP -m 1 'glibc \K[0-9]+\.[0-9]+' "$repository/docs/start/install.md")
declare -A cpus=([amd64]=x86_64 [arm64]=aarch64)

for deb in ./*.deb; do
    architecture=$(dpkg-deb --field "$deb" Architecture)
    folder=$scratch/$architecture
    binary=$folder/bin/stele
    dpkg-deb --extract "$deb" "$folder"
    tar -xf ./*-"$architecture".tar.gz -C "$folder" --strip-components 1
    cmp "$binary" "$folder/usr/bin/stele"

    equals "the CPU of stele" "${cpus[$architecture]}" "$(cpu_of "$binary")"
    equals "the CPU of etcdctl" "${cpus[$architecture]}" "$(cpu_of "$folder/bin/etcdctl")"
    equals "libraries other than glibc" "" "$(beyond_glibc "$binary")"
    needed=$(newest_glibc "$binary")
    version_at_least "$glibc" "$needed"
    equals "the .deb's dependencies" "libc6 (>= $needed)" "$(dpkg-deb --field "$deb" Depends)"
    grep -q '"pkg:generic/gcc-runtime@' ./*-"$architecture".cdx.json

    "$repository/scripts/wrap-portable.sh" "$binary" "$folder/stele"
    contains "the version" "linux/$architecture" "$("$folder/stele" --version)"
    pass "$architecture needs only glibc $needed"
done

# Some arm64 kernels have pages of 64 KiB, and jemalloc aborts if it was built for smaller ones.
if [[ -d $scratch/arm64 ]]; then
    statistics=$(MALLOC_CONF=stats_print:true "$scratch/arm64/stele" --version 2>&1)
    contains "jemalloc's statistics" "Page size: 65536" "$statistics"
    pass "arm64 allows pages of 64 KiB"
fi
echo "portable packages: $passed passed, 0 failed"
