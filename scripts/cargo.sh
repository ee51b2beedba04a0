#!/usr/bin/env bash
# Runs cargo with the RocksDB library that build-rocksdb.sh builds. All profiles and target folders
# share that library. Set ROCKSDB_LIB_DIR to link a different one.
#
# Cargo gets only as many jobs as the memory allows, unless CARGO_BUILD_JOBS or STELE_JOBS is set.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/memory.sh"

# A further job is the compiler of a dependency, or one more of rustc's optimising threads.
JOB_MIB=400

if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    ROCKSDB_LIB_DIR=$("$(dirname "${BASH_SOURCE[0]}")/build-rocksdb.sh")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
fi
# By default jemalloc is compiled three times, with debug information. To save time, skip the
# non-PIC library, the pass that renames private symbols, and make's dependency files.
export MAKEFLAGS="${MAKEFLAGS:-} STATIC_LIBS=lib/libjemalloc_pic.a C_SYMS= CC_MM="
export CFLAGS="-g0 ${CFLAGS:-}"
# raft-proto's build fails if PROTOC names anything but protoc 3. Without it, it has a bundled one.
unset PROTOC
# Tests open many stores in one process, and a login's soft limit is usually 1,024 files.
[[ ${1:-} != test ]] || ulimit -S -n hard

if [[ -z ${CARGO_BUILD_JOBS:-} ]]; then
    case " $* " in
    # With a second job, these compile the crate twice at once: with and without its unit tests.
    ' test '* | *' --all-targets '*) first_mib=$((2 * $(compiler_mib quick))) ;;
    *' --release '* | *' --profile release '*) first_mib=$(compiler_mib release) ;;
    *) first_mib=$(compiler_mib quick) ;;
    esac
    jobs=$(job_limit "$first_mib" $JOB_MIB)
    [[ -z $jobs ]] || export CARGO_BUILD_JOBS=$jobs
fi
exec cargo "$@"
