#!/usr/bin/env bash
# Checks how many jobs a build takes, and which systems it refuses. The machines and the compilers are
# stand-ins, so nothing is compiled.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/clients/check.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR
unset STELE_JOBS CARGO_BUILD_JOBS STELE_MEMORY_CHECK MAKEFLAGS
root=$scratch/root
real_path=$PATH
export STELE_CACHE=$scratch/cache STELE_TEST_ROOT=$root CARGO_TARGET_DIR=$scratch/target PATH=$scratch/bin:$PATH
MIB=1048576

rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
grep -q "^RUST=$rust\." scripts/install-toolchain.sh
for file in docker/Dockerfile docker/image/services.yaml; do grep -qF "rust:$rust-" $file; done
for file in README.md docs/start/install.md; do
    equals "Rust in $file" "Rust $rust" "$(grep -oE 'Rust 1\.[0-9]+' $file | sort -u)"
done
pass "one version of Rust"

# write FILE LINE...
write() { mkdir -p "${1%/*}" && printf '%s\n' "${@:2}" >"$1"; }
# stand_in PROGRAM SCRIPT
stand_in() { write "$scratch/bin/$1" '#!/bin/sh' "$2" && chmod +x "$scratch/bin/$1"; }
# machine TOTAL_MIB AVAILABLE_MIB [SWAP_MIB]
machine() {
    rm -rf "$root"
    write "$root/proc/meminfo" "MemTotal: $(($1 * 1024)) kB" 'MemFree: 1024 kB' \
        "MemAvailable: $(($2 * 1024)) kB" "SwapTotal: $((${3:-0} * 1024)) kB"
}
cargo_jobs() { ROCKSDB_LIB_DIR=$scratch scripts/cargo.sh "$@"; }
# The script announces its jobs, and then stops at the first call of the compiler.
rocksdb_jobs() {
    PATH=$real_path CXX=$scratch/bin/c++ scripts/build-rocksdb.sh 2>&1 |
        sed -n 's/.* \([0-9]*\) at a time.*/\1/p'
}
stand_in nproc 'echo 64'
stand_in cargo 'echo "${CARGO_BUILD_JOBS:-all}"'
stand_in rustc "echo rustc $rust.0"
stand_in c++ '[ $# = 1 ]'

machine 3900 3500
equals "4 GB" 2 "$(cargo_jobs build)"
equals "4 GB, tests" 1 "$(cargo_jobs test)"
equals "4 GB, release" 1 "$(cargo_jobs build --release)"
equals STELE_JOBS 9 "$(STELE_JOBS=9 cargo_jobs build)"
equals CARGO_BUILD_JOBS 7 "$(STELE_JOBS=9 CARGO_BUILD_JOBS=7 cargo_jobs build)"
STELE_JOBS=0 fails_with "no jobs" 'STELE_JOBS is "0"' cargo_jobs build
machine 64000 500
equals "a busy machine" 1 "$(cargo_jobs build)"
equals "a busy machine, RocksDB" 1 "$(rocksdb_jobs)"
equals "STELE_JOBS, RocksDB" 5 "$(STELE_JOBS=5 rocksdb_jobs)"
machine 64000 60000
equals "a large machine" all "$(cargo_jobs build)"
equals "CARGO_BUILD_JOBS, RocksDB" 1 "$(CARGO_BUILD_JOBS=1 rocksdb_jobs)"
pass "jobs"

cgroups=$root/sys/fs/cgroup
write "$root/proc/self/cgroup" 0::/parent/own
write "$cgroups/parent/own/memory.max" max
write "$cgroups/parent/own/memory.stat" 'anon 0'
write "$cgroups/parent/memory.max" $((5000 * MIB))
write "$cgroups/parent/memory.stat" "anon $((1000 * MIB))" "file $((4000 * MIB))"
equals "a parent's limit, filled by the page cache" 3 "$(cargo_jobs build)"
write "$root/proc/self/cgroup" 0::/
write "$cgroups/memory.max" $((2000 * MIB))
write "$cgroups/memory.stat" 'anon 0'
fails_with "a small container" "allows 2000 MiB" scripts/check-build.sh
write "$root/proc/self/cgroup" 4:memory:/docker/hidden 1:cpu:/
write "$cgroups/memory/memory.stat" "hierarchical_memory_limit $((4000 * MIB))" "total_rss $((500 * MIB))"
equals "a container in cgroups v1" 2 "$(cargo_jobs build)"
write "$cgroups/memory/memory.stat" 'hierarchical_memory_limit 9223372036854771712' 'total_rss 0'
equals "no limit in cgroups v1" all "$(cargo_jobs build)"
pass "cgroups"

machine 64000 60000 8000
write "$root/proc/self/cgroup" 0::/
write "$cgroups/memory.max" $((1000 * MIB))
write "$cgroups/memory.stat" 'anon 0'
write "$cgroups/memory.swap.max" max
scripts/check-build.sh 2>/dev/null
write "$root/proc/self/cgroup" 0::/own
write "$cgroups/own/memory.stat" 'anon 0'
write "$cgroups/own/memory.swap.max" 0
fails_with "a container without swap" "allows 1000 MiB" scripts/check-build.sh
write "$root/proc/self/cgroup" 4:memory:/
write "$cgroups/memory/memory.stat" "hierarchical_memory_limit $((1000 * MIB))" \
    "hierarchical_memsw_limit $((2000 * MIB))" 'total_rss 0'
fails_with "little swap in cgroups v1" "allows 2000 MiB" scripts/check-build.sh
pass "limits on swap"

machine 3900 3500
equals "4 GB" "" "$(scripts/check-build.sh 2>&1 || echo refused)"
fails_with "4 GB, release" "The quick build fits" make server
machine 64000 500
scripts/check-build.sh 2>&1 | grep "only 500 MiB are available" >/dev/null
machine 2000 1800 4000
scripts/check-build.sh 2>/dev/null
rm -r "$root"
scripts/check-build.sh
equals "unknown memory" all "$(cargo_jobs build)"
machine 2000 1800
fails_with "2 GB" "Not enough memory" make quick-server
STELE_MEMORY_CHECK=no scripts/check-build.sh
write "$CARGO_TARGET_DIR/quick/stele" built
scripts/check-build.sh
pass "too little memory"

stand_in rustc 'echo rustc 1.89.0'
fails_with "an old Rust" "needs $rust or later" make quick-server
stand_in rustc 'exit 1'
fails_with "rustup without a toolchain" "Rust is not installed" make quick-server
stand_in uname 'echo Darwin'
fails_with macOS "only on Linux" make quick-server
pass "other systems"
echo "build: $passed passed, 0 failed"
