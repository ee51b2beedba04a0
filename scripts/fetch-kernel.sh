#!/usr/bin/env bash
# Unpacks Debian's default kernel into the given folder, unless it is there already. The package is
# not installed, because that would change how this machine boots.
set -euo pipefail
kernel=$(realpath -m "${1:?the folder for the kernel}")
[[ ! -d $kernel ]] || exit 0

mkdir -p "$(dirname "$kernel")"
scratch=$(mktemp -d "$kernel.XXXXXX")
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"

download() {
    local package
    package=$(apt-cache depends linux-image-amd64 | awk '$1 == "Depends:" { print $2 }')
    if [[ -z $package ]]; then
        echo "apt does not know linux-image-amd64. The kernel needs Debian's package lists for amd64." >&2
        return 1
    fi
    apt-get -o Acquire::Retries=3 download "$package"
}
download || { apt-get update --quiet --quiet && download; }
dpkg --extract ./*.deb unpacked
mv unpacked "$kernel"
