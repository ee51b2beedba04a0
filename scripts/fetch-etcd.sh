#!/usr/bin/env bash
# Gets earlier releases of etcd for the import tests and for mixed clusters, as DIRECTORY/etcd-VERSION.
#
#   scripts/fetch-etcd.sh DIRECTORY [3.4|3.5|3.6|3.MINOR.PATCH]...    default: 3.4, 3.5 and 3.6
#
# 3.4 is unpacked from Debian's package, which needs a Debian host. The others are compiled. 3.5 and
# 3.6 mean the newest patches, which apply all entries as stele does.
# A binary that is already in DIRECTORY is kept.
set -euo pipefail
scripts=$(realpath "$(dirname "$0")")
mkdir -p "${1:?usage: fetch-etcd.sh DIRECTORY [VERSION]...}"
into=$(realpath "$1")
shift
(($# > 0)) || set -- 3.4 3.5 3.6
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# unpack SUITE: unpacks etcd from a Debian suite. Uses the host's mirror but a private package list.
unpack() {
    local mirror options=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)")
    mirror=$(apt-get indextargets --no-release-info |
        awk '$1 == "Repo-URI:" && $2 ~ /\/debian\/$/ && !found++ { print $2 }')
    echo "deb ${mirror:?no Debian mirror is configured} $1 main" >sources.list
    mkdir -p lists/partial
    apt-get "${options[@]}" update
    apt-get "${options[@]}" download etcd-server
    dpkg-deb --extract etcd-server_*.deb .
}

compile() {
    PATH=$("$scripts/install-go.sh"):$PATH
    go mod init reference
    go get "go.etcd.io/etcd/server/v3@$1"
    CGO_ENABLED=0 go build -trimpath -o usr/bin/etcd go.etcd.io/etcd/server/v3
}

for version; do
    [[ ! -x $into/etcd-$version ]] || continue
    mkdir "$work/$version"
    cd "$work/$version"
    case $version in
    3.4) unpack bookworm ;;
    3.5) compile v3.5.37 ;;
    3.6) compile v3.6.18 ;;
    3.[5-7].*) compile "v$version" ;;
    *) echo "unknown version $version: choose 3.4, 3.5, 3.6, or a patch such as 3.5.21" >&2 && exit 2 ;;
    esac
    install usr/bin/etcd "$into/etcd-$version"
done
