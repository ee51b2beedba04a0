#!/usr/bin/env bash
# scripts/wrap-image.sh must explain why it cannot wrap a binary, and leave nothing behind.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

# refuses BINARY PATTERN...
refuses() {
    local status=0 pattern containers
    containers=$(docker ps --all --quiet)
    STELE_IMAGE=stele-test-refused STELE_DROP_IN_IMAGE='' scripts/wrap-image.sh "$1" "$ETCDCTL" \
        2>"$scratch/error" || status=$?
    cat "$scratch/error"
    expect 'exit code' 1 $status
    for pattern in "${@:2}"; do
        expect "$pattern" 1 "$(grep --count -e "$pattern" "$scratch/error")"
    done
    expect 'images' '' "$(docker images --quiet stele-test-refused)"
    expect 'containers' "$containers" "$(docker ps --all --quiet)"
}

refuses "$scratch/missing" 'missing is not a program'

# This program asks for a glibc that no image has.
LC_ALL=C sed -E 's/GLIBC_2\.[0-9]{2}/GLIBC_9.99/' "$(type -P true)" >"$scratch/too-new"
chmod +x "$scratch/too-new"
refuses "$scratch/too-new" 'too-new does not run in the base image' 'needs a glibc' 'make image RUNTIME_IMAGE=.*:'
grep --quiet 'GLIBC_9.99. not found' "$scratch/error"

# Only the loader's errors are blamed on the libraries.
refuses "$(type -P false)" 'false does not run in the base image'
expect 'advice on glibc' '' "$(grep glibc "$scratch/error")"

# stops_early PATTERN [VARIABLE=VALUE]...: `make image` must fail before it builds anything.
stops_early() {
    local status=0
    env -u STELE_BINARY -u MAKEFLAGS CARGO_TARGET_DIR="$scratch/target" "${@:2}" make image 2>"$scratch/error" || status=$?
    expect "make's exit code" 2 $status
    expect "$1" 1 "$(grep --count -e "$1" "$scratch/error")"
    [[ ! -e $scratch/target ]]
}

stops_early 'cannot reach Docker' DOCKER_HOST="unix://$scratch/no.sock"
stops_early 'cannot use the base image' RUNTIME_IMAGE=NoValidName
mkdir "$scratch/bin"
printf '#!/bin/sh\necho "connect: permission denied" >&2\nexit 1\n' >"$scratch/bin/docker"
chmod +x "$scratch/bin/docker"
stops_early 'usermod -aG docker' PATH="$scratch/bin:$PATH"

expect 'builds for a ready binary' '' "$(make --dry-run image STELE_BINARY=ready | grep -E 'cargo|grpcurl')"
