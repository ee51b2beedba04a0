#!/usr/bin/env bash
# Builds RocksDB if the cache lacks it, and names it in .cargo/local.toml, which git ignores. Plain
# cargo and rust-analyzer then link that library instead of compiling their own.
#
# The values equal those of scripts/cargo.sh. Otherwise each would rebuild what the other has built.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
file=.cargo/local.toml

# The caller's own library may be a shared one, and the file would make it static.
if [[ -n ${ROCKSDB_LIB_DIR:-} ]]; then
    rm -f $file
    exit
fi

folder=$(scripts/build-rocksdb.sh)
folder=${folder//\\/\\\\}
settings="# Written by scripts/configure-cargo.sh.
[env]
ROCKSDB_LIB_DIR = \"${folder//\"/\\\"}\"
ROCKSDB_STATIC = \"1\"
CFLAGS = \"-g0 \""

# An editor reloads the project whenever the file changes, and a cargo may be reading it.
if [[ ! -f $file || $(<$file) != "$settings" ]]; then
    echo "$settings" >$file.$$
    mv $file.$$ $file
fi
