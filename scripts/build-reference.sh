#!/usr/bin/env bash
# Builds tools at the versions of tests/reference/go.mod. Installs Go if it is missing.
#
#   scripts/build-reference.sh DIRECTORY [etcd|etcdctl|etcdutl|benchmark|grpcurl|h2spec]...    default: all
#
# `go install package@version` refuses etcd because of its replace directives. So this script builds
# etcd as a dependency of our own module, where Go ignores those directives.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
into=${1:?the directory to build into}
mkdir -p "$into"
into=$(cd "$into" && pwd)
go=$("$repository/scripts/install-go.sh")
cd "$repository/tests/reference"

declare -A packages=(
    [etcd]=go.etcd.io/etcd/server/v3
    [etcdctl]=go.etcd.io/etcd/etcdctl/v3
    [etcdutl]=go.etcd.io/etcd/etcdutl/v3
    [benchmark]=go.etcd.io/etcd/v3/tools/benchmark
    [grpcurl]=github.com/fullstorydev/grpcurl/cmd/grpcurl
    [h2spec]=github.com/summerwind/h2spec/cmd/h2spec
)
names=("${@:2}")
((${#names[@]} > 0)) || names=("${!packages[@]}")
for name in "${names[@]}"; do
    echo "Building $into/$name"
    CGO_ENABLED=0 "$go/go" build -mod=readonly -trimpath -o "$into/$name" "${packages[$name]}"
done
