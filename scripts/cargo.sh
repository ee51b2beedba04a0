#!/usr/bin/env bash
# Runs cargo with the RocksDB of build-rocksdb.sh, which all profiles and target folders
# share. Set ROCKSDB_LIB_DIR to link another one.
set -euo pipefail
if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    ROCKSDB_LIB_DIR=$("$(dirname "${BASH_SOURCE[0]}")/build-rocksdb.sh")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
fi
# jemalloc compiles itself three times, by default with full debug information.
export CFLAGS="-g0 ${CFLAGS:-}"
exec cargo "$@"
