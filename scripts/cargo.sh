#!/usr/bin/env bash
# Runs cargo with the RocksDB of build-rocksdb.sh, which all profiles and target folders
# share. Set ROCKSDB_LIB_DIR to link another one.
set -euo pipefail
if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    ROCKSDB_LIB_DIR=$("$(dirname "${BASH_SOURCE[0]}")/build-rocksdb.sh")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
fi
# By default jemalloc is compiled three times, with debug information. Skip the library that
# Cargo does not link, the pass that renames private symbols, and the dependency files.
export MAKEFLAGS="${MAKEFLAGS:-} STATIC_LIBS=lib/libjemalloc_pic.a C_SYMS= CC_MM="
export CFLAGS="-g0 ${CFLAGS:-}"
exec cargo "$@"
