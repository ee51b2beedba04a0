# The part that make.sh and make-cluster.sh share. Sourced with the server as $1.
# shellcheck shell=bash

binary=$(realpath "${1:?the first argument is the binary of stele or etcd}")
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'jobs -pr | xargs --no-run-if-empty kill -9; rm -rf "$work"' EXIT
cd "$work" || exit

# release DATA_DIR: prints `format-N` or `etcd-3.N`.
release() {
    local format
    format=$(find "$1" -name FORMAT -exec awk '{ print $NF }' {} +)
    if [[ -n $format ]]; then
        echo "format-$format"
    else
        "$binary" --version | sed -En 's/^etcd Version: ([0-9]+\.[0-9]+).*/etcd-\1/p'
    fi
}

# archive NAME FILE...: packs the files into archives/NAME.tar.gz. Leaves out preallocated space.
# Also leaves out RocksDB's text logs, because they contain details of the machine.
archive() {
    find . -name '*.wal' -exec truncate --size '<256K' {} +
    tar --create --gzip --file "$here/archives/$1.tar.gz" --exclude 'LOG*' --exclude '*.tmp' \
        --sort name --owner 0 --group 0 --numeric-owner "${@:2}"
}
