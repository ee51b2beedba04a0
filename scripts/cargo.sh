#!/usr/bin/env bash
# Runs cargo with the RocksDB library that build-rocksdb.sh builds. All profiles and target folders
# share that library. Set ROCKSDB_LIB_DIR to link a different one.
set -euo pipefail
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
exec cargo "$@"
