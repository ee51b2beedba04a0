#!/usr/bin/env bash
# Fails if this system cannot build stele, before anything is installed or compiled.
#
#   scripts/check-build.sh [quick|release]
#
# STELE_MEMORY_CHECK=no skips the check of the memory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
profile=${1:-quick}

refuse() { printf '%s\n' "$@" >&2 && exit 1; }

[[ $(uname -s) == Linux ]] ||
    refuse "stele builds and runs only on Linux, and this system is $(uname -s)." \
        "Use a container: see docs/start/containers.md."
[[ $profile == quick || $profile == release ]] ||
    refuse "The profile is \"$profile\": choose quick or release."

source scripts/apt.sh
source scripts/memory.sh

wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
if ! command -v cargo >/dev/null || ! have=$(rustc --version | cut -d ' ' -f 2); then
    refuse "Rust is not installed. Install Rust $wanted or later with rustup (https://rustup.rs)."
fi
version_at_least "${have%%-*}" "$wanted" ||
    refuse "rustc $have is too old: stele needs $wanted or later." \
        "Run \`rustup update\`, or install Rust with rustup (https://rustup.rs)."

# If the server has been built here before, there may be nothing to compile.
if [[ ${STELE_MEMORY_CHECK:-} == no || -e ${CARGO_TARGET_DIR:-target}/$profile/stele ]]; then
    exit 0
fi
read_memory || exit 0
needed_mib=$(compiler_mib "$profile")
if ((capacity_mib < needed_mib)); then
    advice=("Add memory or swap. In Docker Desktop, raise the memory limit under Settings, Resources.")
    if ((capacity_mib >= $(compiler_mib quick))); then
        advice+=("The quick build fits: use \`make run\`, or \`docker build --build-arg STELE_PROFILE=quick\`.")
    fi
    refuse "Not enough memory: the $profile build needs $needed_mib MiB, and this system allows $capacity_mib MiB, including swap." \
        "${advice[@]}" "To try anyway, set STELE_MEMORY_CHECK=no (for \`docker build\`, as a --build-arg)."
fi

# The build needs the memory only at its end, and other programs may have freed it by then.
if ((available_mib < needed_mib)); then
    echo "The $profile build needs $needed_mib MiB of memory, and only $available_mib MiB are available now." \
        "If the compiler is killed, stop other programs and build again." >&2
fi
