#!/usr/bin/env bash
# Installs any missing build tools other than Rust: a C++ compiler for RocksDB, make for jemalloc,
# and libclang for bindgen.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"

packages=()
command -v c++ >/dev/null && command -v cc >/dev/null || packages+=(g++)
command -v make >/dev/null || packages+=(make)
# Checks for libclang and for clang's own headers, because bindgen needs both.
has_libclang() {
    [[ -n ${LIBCLANG_PATH:-} ]] && return
    local folder
    for folder in /usr/lib/llvm*/lib /usr/lib/llvm/*/lib{,64} /usr/{,local/}lib{,64}; do
        compgen -G "$folder/libclang[.-][s0-9]*" >/dev/null || continue
        # Fedora has the library in lib64 and the headers in lib.
        compgen -G "${folder%64}*/clang/*/include/stddef.h" >/dev/null && return
    done
    return 1
}
has_libclang || packages+=(libclang-dev)
if ((${#packages[@]} > 0)) && ! command -v apt-get >/dev/null; then
    cat >&2 <<END
Missing here, by Debian's names: ${packages[*]}
  Fedora, RHEL:  dnf install gcc-c++ make clang-devel
  openSUSE:      zypper install gcc-c++ make clang-devel
  Arch:          pacman -S gcc make clang
If libclang is installed already, set LIBCLANG_PATH to the folder that contains libclang.so.
On Fedora 42 and later, "make test" also needs the package util-linux-script.
END
    exit 1
fi
install_packages "${packages[@]}"
