#!/usr/bin/env bash
# Builds the images around binaries of this machine. Run it in the root of the sources
# whose Dockerfile it should use.
#
#   scripts/wrap-image.sh STELE ETCDCTL [NOTICES]
#   scripts/wrap-image.sh --check [STELE]
#
# `--check` is for the time before a long build. It tries Docker, and runs that server in the base image,
# or else a small program of this machine's compiler.
#
# The binaries are copied unchanged. NOTICES is a file of licences, by default from scripts/notices.py.
# STELE_IMAGE and STELE_DROP_IN_IMAGE name the two images. If the latter is empty, that image is not
# built. RUNTIME_IMAGE is the base image, and the only one that Docker has to pull.
set -euo pipefail
scripts=$(dirname "${BASH_SOURCE[0]}")
source "$scripts/apt.sh"
image=${STELE_IMAGE:-stele}
drop_in=${STELE_DROP_IN_IMAGE-stele:drop-in}
base=${RUNTIME_IMAGE:-debian:bookworm-slim}

die() {
    printf '%s\n' "wrap-image.sh: $1" "${@:2}" >&2
    exit 1
}

context=$(mktemp -d)
container=
finish() {
    rm -rf "$context"
    [[ -z $container ]] || docker rm --force --volumes "$container" >/dev/null
}
trap finish EXIT

require_docker() {
    local failure
    command -v docker >/dev/null || die 'Docker is not installed. On Debian and Ubuntu, its package is docker.io.'
    if failure=$(docker version 2>&1 >/dev/null); then return; fi
    if [[ ${failure,,} == *'permission denied'* ]]; then
        die "$(id -un) has no permission to use Docker:" "$failure" \
            "Run \`sudo usermod -aG docker $(id -un)\`, and log in again."
    fi
    die 'cannot reach Docker; start it, and try again:' "$failure"
}

# require_runs PROGRAM DESCRIPTION: the base image's loader knows best whether its libraries suffice.
require_runs() {
    local failure advice=()
    container=$(docker create --network none --entrypoint /program "$base" --version) ||
        die "cannot use the base image $base; RUNTIME_IMAGE chooses another one"
    # Unlike a mount, a copy also reaches a remote daemon.
    docker cp --follow-link "$1" "$container:/program" >/dev/null
    if failure=$(docker start --attach "$container" 2>&1); then return; fi

    if [[ $failure =~ (GLIBC|CXXABI).*not\ found ]]; then
        advice=("The base image needs a glibc and a libstdc++ as new as those that the binary was built with."
            "Update it with \`docker pull $base\`, or choose a newer one: make image RUNTIME_IMAGE=NAME:TAG")
    fi
    die "$2 does not run in the base image $base:" "$failure" "${advice[@]}"
}

# scripts/notices.py needs both programs.
require_notices() {
    command -v cargo >/dev/null || die 'Cargo is not installed, and it lists the licences for the image; install Rust with rustup'
    command -v python3 >/dev/null || install_packages python3
}

require_compiler_fits() {
    local compiler
    "$scripts/install-build.sh"
    # Like RocksDB, it parses a number and copies a string. Both call newer functions on a newer system.
    read -ra compiler <<<"${CXX:-c++}"
    "${compiler[@]}" -std=c++20 -O2 -x c++ -o "$context/probe" - <<'END'
#include <cstdlib>
#include <string>
std::string copy_of(const std::string& text) { return text; }
int main(int, char** words) { return std::strtol(copy_of(words[1]).c_str(), nullptr, 10); }
END
    require_runs "$context/probe" "a program of this machine's compiler"
}

if [[ ${1:-} == --check ]]; then
    [[ -n ${2:-} ]] || "$scripts/check-build.sh"
    require_docker
    require_notices
    if [[ -n ${2:-} ]]; then require_runs "$2" "$2"; else require_compiler_fits; fi
    exit
fi

usage='usage: scripts/wrap-image.sh STELE ETCDCTL [NOTICES]'
stele=${1:?$usage}
etcdctl=${2:?$usage}
notices=${3:-}
for binary in "$stele" "$etcdctl"; do
    [[ -f $binary && -x $binary ]] || die "$binary is not a program; \`make image\` builds stele and etcdctl first"
done
require_docker

mkdir "$context/prebuilt"
cp "$stele" "$context/prebuilt/stele"
cp "$etcdctl" "$context/prebuilt/etcdctl"
require_runs "$context/prebuilt/stele" "$stele"

cp -r .cargo .dockerignore Cargo.{lock,toml} LICENSE Makefile build.rs docker proto scripts src "$context"
if [[ -n $notices ]]; then
    cp "$notices" "$context/NOTICES"
else
    require_notices
    scripts/notices.py >"$context/NOTICES"
fi
options=(--file docker/Dockerfile --build-arg PREBUILT=prebuilt/stele --build-arg PREBUILT_ETCDCTL=prebuilt/etcdctl
    --build-arg BUILD_IMAGE="$base" --build-arg GO_IMAGE="$base" --build-arg RUNTIME_IMAGE="$base")
docker build "${options[@]}" --tag "$image" "$context"
if [[ -n $drop_in ]]; then
    docker build "${options[@]}" --tag "$drop_in" --target drop-in "$context"
fi
