#!/usr/bin/env bash
# Uses docker/cluster.yaml without any library of etcd's. grpcurl and generated clients each do a
# Range, a compare-and-swap, a Watch and a LeaseGrant.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
source scripts/apt.sh

command -v protoc >/dev/null || install_packages protobuf-compiler
reference=${CARGO_TARGET_DIR:-$PWD/target}/reference
[[ -x $reference/grpcurl ]] || scripts/build-reference.sh "$reference" grpcurl
PATH=$reference:$(scripts/install-go.sh):$PATH

yaml=docker/cluster.yaml
compose up -d --no-build
for member in stele1 stele2 stele3; do
    wait_until_healthy "$(compose ps -q "$member")"
done
STELE_ENDPOINT=127.0.0.1:22379 tests/clients/grpcurl/main.sh
STELE_ENDPOINT=127.0.0.1:32379 STELE_ENDPOINTS=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379 \
    tests/clients/generated/main.sh
