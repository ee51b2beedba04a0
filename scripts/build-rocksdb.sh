#!/usr/bin/env bash
# Builds RocksDB as a static library from the sources in the crate librocksdb-sys, unless
# the user's cache has it already. Prints the folder for ROCKSDB_LIB_DIR.
#
# The crate's own build compiles some 340 files one by one, and spends most of its time parsing the
# same headers. This script combines many files into each compilation unit, like `make unity.a`.
#
#   STELE_CACHE   where the library is kept (default: ~/.cache/stele)
#   STELE_JOBS    compilers that run at once (default: as many as cores, memory and
#                 CARGO_BUILD_JOBS allow)
#   CXX, AR, CXXFLAGS
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/memory.sh

# With fewer units, the build takes less CPU time, but each compiler needs more memory.
UNITS=8
UNIT_MIB=1500
# Optional parts that stele never calls. A call to one of them fails at link time. Transactions
# stay, because the core has a virtual call that GCC 16 speculatively binds to them.
UNUSED='^(tools/|test_util/transaction|table/sst_file_dumper|db/(experimental|repair)|utilities/('
UNUSED+='agg_merge|backup|blob_db|cache_dump|cassandra|debug|env_mirror|fault_injection|'
UNUSED+='leveldb_options|option_change|persistent_cache|secondary_index|simulator_cache|sorted_run|'
UNUSED+='transactions/lock/range))'

read -ra compiler <<<"${CXX:-c++}"
machine=$("${compiler[@]}" -dumpmachine)
# The same defines as in the crate's Linux build, except ROCKSDB_JEMALLOC. That one needs jemalloc's
# header, which Cargo generates later. RocksDB still allocates with jemalloc, which replaces malloc.
flags=(-std=c++20 -O2 -fPIC -fno-semantic-interposition -fvisibility=hidden
    -ffunction-sections -fdata-sections -w -include cstdint
    -DNDEBUG -DLZ4 -DZSTD -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
    -DROCKSDB_{PLATFORM_POSIX,LIB_IO_POSIX}
    -DROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)
# Leave out the per-thread counters. stele never reads them, and each key comparison updates one.
flags+=(-DNPERF_CONTEXT -DNIOSTATS_CONTEXT)
# Enable hardware checksums. On Arm, RocksDB checks at run time whether the CPU has them.
case $machine in
x86_64-*) flags+=(-march=x86-64-v2) ;;
aarch64-*) flags+=(-march=armv8-a+crc+crypto) ;;
esac
read -ra extra_flags <<<"${CXXFLAGS:-}"
flags+=("${extra_flags[@]}")

locked_version() { sed -n "/^name = \"$1\"\$/{n;s/version = \"\(.*\)\"/\1/p}" Cargo.lock; }

# Prints the cache folder. Its name depends on all build inputs, so a changed input forces a build.
library_folder() {
    local digest
    digest=$({
        echo "$machine ${flags[*]} $UNUSED"
        "${compiler[@]}" --version
        locked_version lz4-sys
        locked_version zstd-sys
    } | sha256sum)
    echo "${STELE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/stele}/rocksdb/$(locked_version librocksdb-sys)-${digest:0:12}"
}

# crate_folder NAME: prints the crate's source folder, in Cargo's registry or in vendored sources.
crate_folder() {
    grep -oE "\"manifest_path\":\"[^\"]*/$1(-[0-9][^/\"]*)?/Cargo.toml" "$work/metadata.json" |
        sed 's/^[^:]*:"//; s|/Cargo.toml$||' ||
        { echo "cargo metadata does not list the crate $1" >&2 && return 1; }
}

# Splits the sources, in their order, into units of about the same size.
write_units() {
    grep -vE "$UNUSED|^util/build_version|^\$" "$crate/rocksdb_lib_sources.txt" |
        (cd "$crate/rocksdb" && xargs stat --format '%s %n') |
        awk -v units=$UNITS -v work="$work" '
            { offset[NR] = total; name[NR] = $2; total += $1 }
            END {
                for (i = 1; i <= NR; i++)
                    print "#include \"" name[i] "\"" >(work "/" (1 + int(offset[i] * units / total)) ".cc")
            }'
    echo '#include "build_version.cc"' >>"$work/$UNITS.cc"
}

build() {
    local lz4 zstd jobs
    jobs=$(job_limit $UNIT_MIB $UNIT_MIB)
    jobs=${jobs:-$(nproc)}
    # Cargo's number only lowers ours, because it was chosen for much smaller compilers.
    if [[ -z ${STELE_JOBS:-} && ${CARGO_BUILD_JOBS:-} =~ ^[1-9][0-9]*$ ]] && ((CARGO_BUILD_JOBS < jobs)); then
        jobs=$CARGO_BUILD_JOBS
    fi

    cargo metadata --locked --format-version 1 \
        --filter-platform "$(rustc --print host-tuple)" >"$work/metadata.json"
    crate=$(crate_folder librocksdb-sys)
    lz4=$(crate_folder lz4-sys)
    zstd=$(crate_folder zstd-sys)
    write_units
    echo "RocksDB: compiling $UNITS parts, $jobs at a time. This happens once and takes some minutes."
    # Status 255 makes xargs stop at the first failure.
    # shellcheck disable=SC2016 # the inner shell expands these
    seq $UNITS | xargs --max-procs "$jobs" --replace=@unit@ \
        bash -c '"$@" || exit 255; echo "RocksDB: part $0 took $SECONDS s"' "@unit@ of $UNITS" \
        "${compiler[@]}" "${flags[@]}" -I"$crate"/{rocksdb/include,rocksdb,.} \
        -I"$lz4/liblz4/lib" -I"$zstd/zstd/lib" -c "$work/@unit@.cc" -o "$work/@unit@.o"
    "${AR:-ar}" crsD "$work/librocksdb.a" "$work"/*.o
    mv "$work/librocksdb.a" "$folder"
    echo "RocksDB: done after $SECONDS s, kept in $folder"
}

folder=$(library_folder)
mkdir -p "$folder"
# The lock makes a concurrent run of this script wait until this build is done.
exec 9>"$folder/lock"
flock 9
if [[ ! -f $folder/librocksdb.a ]]; then
    work=$(mktemp -d "$folder/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    build >&2
fi
echo "$folder"
