#!/usr/bin/env bash
# Builds the images and runs the tests in tests/image on them. If no Docker daemon is running, this
# script starts a temporary one, which needs root.
#
#   scripts/docker-test.sh            compiles inside the published base images
#   scripts/docker-test.sh --local    needs no registry: uses a base image from debootstrap
#                                     and the binaries of `cargo build --release` and of
#                                     `make reference`
#   scripts/docker-test.sh --local --compile   compiles inside that base image, with this
#                                     machine's Rust and Go
#
# Further arguments select tests from ALL_TESTS below, or bitnami-chart. That test needs helm, PyYAML
# and the chart in BITNAMI_CHART. The test archive gets MinIO from scripts/install-s3.sh.
#
# With --local, STELE_BINARY selects a different stele binary. STELE_REFERENCE_ETCD is the path of
# real etcd. ETCDCTL is the path of etcdctl (default: built by `make compat`, or else from PATH).
# STELE_FORMER_BINARY is the former release, for the test upgrade (default: built from git's history).
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$repository"
source scripts/docker.sh
target=${CARGO_TARGET_DIR:-$repository/target}
ALL_TESTS=(entry wrap drop-in test-cluster clone manual single commands health setup compose volume move
    upgrade hooks cluster repair archive mounts swarm grpc faults testcontainers)
local=false compile=false tests=()
for argument in "$@"; do
    if [[ $argument == --local ]]; then
        local=true
    elif [[ $argument == --compile ]]; then
        compile=true
    elif [[ " ${ALL_TESTS[*]} bitnami-chart " == *" $argument "* ]]; then
        tests+=("$argument")
    else
        echo "docker-test.sh: unknown argument $argument; the tests are ${ALL_TESTS[*]} bitnami-chart" >&2
        exit 2
    fi
done
((${#tests[@]} > 0)) || tests=("${ALL_TESTS[@]}" ${BITNAMI_CHART:+bitnami-chart})
scripts/install-docker.sh
if [[ -z ${ETCDCTL:-} ]]; then
    ETCDCTL=$(type -P etcdctl || true)
    [[ -x $target/reference/etcdctl ]] && ETCDCTL=$target/reference/etcdctl
    [[ -n $ETCDCTL ]] || { echo "docker-test.sh: no etcdctl (make reference)" >&2 && exit 1; }
fi
export ETCDCTL STELE_REFERENCE_ETCD=${STELE_REFERENCE_ETCD:-$target/reference/etcd}
# Use dedicated names, so that the user's own images and projects are not touched.
export STELE_IMAGE=stele-test STELE_DROP_IN_IMAGE=stele-test:drop-in COMPOSE_PROJECT_NAME=stele-test
TOOLCHAIN=stele-test-rust

scratch=$(mktemp -d)
finish() {
    local code=$?
    # make repeats a SIGTERM that its process group has received.
    trap '' TERM
    stop_daemon
    rm -rf "$scratch"
    exit "$code"
}
trap finish EXIT

start_daemon "$scratch"
# All tests expect the daemon's ports here. Inside a container, Testcontainers would look on another host.
export TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1 TESTCONTAINERS_CONNECTION_MODE=docker_host

# Adds this machine's Rust, Go and CA certificates to the base, as a substitute for Rust's image.
make_toolchain_image() {
    docker image inspect "$TOOLCHAIN" >/dev/null 2>&1 && return
    local context=$scratch/toolchain
    mkdir -p "$context"
    cp -r "$(rustc --print sysroot)" "$context/rust"
    rm -rf "$context/rust/share"
    cp -rL "$(go env GOROOT)" "$context/go"
    cp -rL /etc/ssl/certs "$context/certs"
    docker build --tag "$TOOLCHAIN" --file - "$context" <<DOCKERFILE
FROM $BASE
COPY rust /usr/local
COPY go /usr/local/go
ENV PATH=/usr/local/go/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
COPY certs /etc/ssl/certs
DOCKERFILE
}

# Builds what the compose files would build, and the target drop-in from the same layers.
compile_image() {
    docker compose -f docker/single.yaml build
    docker build --file docker/Dockerfile --tag "$STELE_DROP_IN_IMAGE" --target drop-in \
        --build-arg BUILD_IMAGE --build-arg GO_IMAGE --build-arg RUNTIME_IMAGE \
        --build-arg STELE_PROFILE="${STELE_PROFILE:-quick}" --build-arg STELE_JOBS --build-arg STELE_MEMORY_CHECK .
}

if $local; then
    make_base_image "$scratch"
    # jetcd's launcher uses this image to remove directories.
    docker image inspect alpine:3.17 >/dev/null 2>&1 || docker tag "$BASE" alpine:3.17
    export RUNTIME_IMAGE=$BASE BUILD_IMAGE=$BASE
    if $compile; then
        make_toolchain_image
        export BUILD_IMAGE=$TOOLCHAIN GO_IMAGE=$TOOLCHAIN
        compile_image
    else
        scripts/wrap-image.sh "${STELE_BINARY:-$target/release/stele}" "$ETCDCTL"
    fi
else
    compile_image
fi
docker image inspect --format 'image: {{.Size}} bytes' "$STELE_IMAGE"

for test in "${tests[@]}"; do
    echo "-- $test"
    case $test in
    bitnami-chart) tests/image/bitnami_chart.py "${BITNAMI_CHART:?must name the chart}" "$STELE_IMAGE" ;;
    *) "tests/image/$test.sh" ;;
    esac
done
echo "docker: all passed"
