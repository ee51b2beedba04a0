# Functions that tell what a binary needs to run. Sourced by the scripts of the packages.
# shellcheck shell=bash

# cpu_of BINARY: its CPU, as `uname -m` names it.
cpu_of() {
    case $(LC_ALL=C readelf --file-header "$1") in
    *X86-64*) echo x86_64 ;;
    *AArch64*) echo aarch64 ;;
    *) echo "$1 is no binary for amd64 or arm64" >&2 && return 1 ;;
    esac
}

# newest_glibc BINARY: the highest version among the symbols that it takes from glibc.
newest_glibc() {
    readelf --version-info "$1" | grep -oP 'GLIBC_\K[0-9.]+' | sort --version-sort | tail -n 1
}

# beyond_glibc BINARY: its shared libraries that are not part of glibc, and its library paths.
beyond_glibc() {
    LC_ALL=C readelf --dynamic "$1" | sed -En 's/.*\((NEEDED|RPATH|RUNPATH)\).*\[(.*)\]/\2/p' |
        sed -E '/^(lib(c|m|dl|rt|util|pthread)|ld-linux-[-a-z0-9]*)\.so\./d'
}
