#!/usr/bin/env bash
# Builds the server of the packages, as FOLDER/ARCHITECTURE/stele. It needs no library but glibc, in
# the version of install-toolchain.sh, whichever machine builds it.
#
#   scripts/build-portable.sh FOLDER amd64|arm64
set -euo pipefail
usage="usage: build-portable.sh FOLDER amd64|arm64"
architecture=${2:?$usage}
folder=$(realpath -m "$1/$architecture")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

case $architecture in
amd64) cpu=x86_64 ;;
arm64) cpu=aarch64 ;;
*) echo "unknown architecture $architecture: choose amd64 or arm64" >&2 && exit 2 ;;
esac
triple=$cpu-unknown-linux-gnu
toolchain=$(scripts/install-toolchain.sh)
tools=$toolchain/bin/$cpu-conda-linux-gnu
export PATH=$toolchain/bin:$PATH

ROCKSDB_LIB_DIR=$(CXX=$tools-g++ AR=$tools-ar scripts/build-rocksdb.sh)
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1

# Rust asks for the shared libstdc++ and libgcc_s by name, so -static-libstdc++ has no effect. The
# linker finds these scripts first, and takes the static libraries.
static=$folder/static
mkdir -p "$static"
echo 'INPUT(-l:libstdc++.a)' >"$static/libstdc++.so"
echo 'INPUT(-lgcc_eh -lgcc)' >"$static/libgcc_s.so"
# conda-forge's own specs would record the toolchain's folder as the binary's library path.
link=(-C "linker=$tools-gcc" -L "$static" -C link-arg=-specs=builtin.specs)

suffix=${triple//-/_}
export "CC_$suffix=$tools-gcc" "CXX_$suffix=$tools-g++" "AR_$suffix=$tools-ar"
export "BINDGEN_EXTRA_CLANG_ARGS_$suffix=--sysroot='$("$tools-gcc" -print-sysroot)'"
# One dependency also links a shared library, which nothing uses. For this machine's CPU the default
# linker can do that, and the variable would also apply to the build scripts.
[[ $cpu == "$(uname -m)" ]] || export "CARGO_TARGET_${suffix^^}_LINKER=$tools-gcc"

scripts/cargo.sh rustc --release --locked --bin stele --target "$triple" --target-dir "$folder/build" -- "${link[@]}"
install -D --compare "$folder/build/$triple/release/stele" "$folder/stele"
