#!/usr/bin/env bash
# Runs the code around the unsafe blocks with AddressSanitizer, which is also compiled into RocksDB and all crates.
#
#   tests/sanitizer/run.sh TARGET_DIRECTORY
#
# | tests | reach |
# |---|---|
# | the unit tests of the storage | RocksDB's callbacks, its C API, and snapshots that outlive their store's replacement |
# | `crash::transfer` | the installation of a snapshot, under load |
# | `repair::store::one_sound_member` | a restart within the process after a failed read, and a store from a peer |
# | `repair::damages` | three members under load, with the scrub and its repairs |
#
# The run fails if a test fails, or if any process has written a report, because a test may take a server's
# death for one of its own faults. Leaks are not reported: the server keeps some memory until its exit on purpose.
set -euo pipefail
common_target=$(realpath -m "${1:?the target directory}")
target=$common_target/sanitizer
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
host=$(rustc --print host-tuple)
reports=$target/reports

build_rocksdb() {
    ROCKSDB_LIB_DIR=$(CXXFLAGS="${CXXFLAGS:-} -O1 -fsanitize=address -fno-omit-frame-pointer" scripts/build-rocksdb.sh)
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
}

# Cargo does not watch the library's content, so the name of its folder has a hash of the source.
replace_jemalloc() {
    local folder
    folder=$target/jemalloc-$(sha256sum <tests/sanitizer/jemalloc.c | cut -c 1-12)
    mkdir -p "$folder"
    "${CC:-cc}" -O1 -fPIC -Wall -Wextra -Werror -c tests/sanitizer/jemalloc.c -o "$folder/jemalloc.o"
    "${AR:-ar}" crsD "$folder/libjemalloc.a" "$folder/jemalloc.o"
    export JEMALLOC_OVERRIDE=$folder/libjemalloc.a
}

# sanitized_cargo COMMAND [ARGUMENT]...: the stable compiler ships the sanitizer, but its option is unstable.
# With --target, build scripts and macros are compiled without it.
sanitized_cargo() {
    RUSTC_BOOTSTRAP=1 scripts/cargo.sh "$1" --locked --profile quick --features failpoints \
        --target "$host" --target-dir "$target" \
        --config "target.$host.rustflags=['-Zsanitizer=address', '-Cforce-frame-pointers=yes']" \
        --config profile.quick.opt-level=1 \
        --config=profile.quick.package.stele.{opt-level=0,debug-assertions=true,overflow-checks=true} \
        --config 'profile.quick.package.stele.debug="line-tables-only"' "${@:2}"
}

check_planted_faults() {
    local language output
    sanitized_cargo build --example use_after_free

    for language in rust rocksdb; do
        output=$("$target/$host/quick/examples/use_after_free" $language 2>&1) || true
        if [[ $output != *'AddressSanitizer: heap-use-after-free'* ]]; then
            printf '%s\n' "The sanitizer misses a use after free in $language:" "$output" >&2
            return 1
        fi
        echo "The sanitizer finds a planted use after free in $language."
    done
}

# run_tests PROGRAM FILTER [OPTION]...: Cargo would succeed if the filter matched no test.
run_tests() {
    local listed
    listed=$(sanitized_cargo test "$1" -- --list "${@:2}") || return
    if [[ $listed != *': test'* ]]; then
        echo "No test matches $2. Correct the filter in tests/sanitizer/run.sh." >&2
        return 1
    fi
    sanitized_cargo test "$1" -- "${@:2}"
}

ASAN_SYMBOLIZER_PATH=$(scripts/install-llvm-tools.sh "$common_target/tools")/llvm-symbolizer
export ASAN_SYMBOLIZER_PATH ASAN_OPTIONS=detect_leaks=0
# Another server would have no sanitizer.
unset STELE_BINARY

build_rocksdb
replace_jemalloc
check_planted_faults

rm -rf "$reports"
mkdir -p "$reports"
ASAN_OPTIONS+=":log_path='$reports/process'"

status=0
run_tests --lib state::storage:: || status=$?
for tests in crash::transfer:: repair::store::one_sound_member repair::damages::; do
    STELE_REPAIR_SHORT=1 run_tests --test=robustness $tests --include-ignored --test-threads 1 || status=$?
done

if compgen -G "$reports/*" >/dev/null; then
    tail --verbose --lines +1 "$reports"/*
    echo "The sanitizer has written the reports above, in $reports" >&2
    exit 1
fi
echo "The sanitizer has written no report."
exit "$status"
