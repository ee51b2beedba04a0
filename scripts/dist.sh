#!/usr/bin/env bash
# Packs a built server for a release: a tar archive, a .deb, an SBOM and their checksums. A
# portable binary may be for another CPU, and the folder may already have other packages.
# Both packages also carry etcd's own etcdctl, which this script builds. It installs Go if needed.
#
#   scripts/dist.sh BINARY FOLDER
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/apt.sh"
source "$here/elf.sh"
binary=$(realpath "${1:?the binary to pack}")
out=$(realpath -m "${2:?the folder for the packages}")

packages=()
command -v python3 >/dev/null || packages+=(python3)
command -v dpkg-shlibdeps >/dev/null || packages+=(dpkg-dev)
install_packages "${packages[@]}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cpu=$(cpu_of "$binary")
declare -A architectures=([x86_64]=amd64 [aarch64]=arm64)
architecture=${architectures[$cpu]}
# Empty for a portable binary.
libraries=$(beyond_glibc "$binary")
if [[ $cpu != "$(uname -m)" && -z ${STELE_HOST_BINARY:-} ]]; then
    export STELE_HOST_BINARY=$work/emulated
    "$here/wrap-portable.sh" "$binary" "$STELE_HOST_BINARY"
fi

version=$("${STELE_HOST_BINARY:-$binary}" version | sed -n 's/^stele version: //p')
name=stele-$version-linux-$architecture
deb=stele_${version}_$architecture.deb
# Files get the time of the commit, so that the same binary gives the same packages.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct || date +%s)}
umask 022

# stage FOLDER PREFIX: installs the release's files into FOLDER, under PREFIX.
stage() {
    DESTDIR=$1 PREFIX=$2 "$here/install.sh" "$binary"
    install etcdctl "$1$2/lib/stele/bin"
    cp NOTICES "$1$2/share/doc/stele"
}

make_archive() {
    stage archive /usr/local
    mv archive/usr/local "$name"
    ln -s stele "$name/bin/etcd"
    ln -s stele "$name/bin/etcdutl"
    # The file itself is in bin, for those who unpack only that folder.
    mv "$name/lib/stele/bin/etcdctl" "$name/bin"
    ln -s ../../../bin/etcdctl "$name/lib/stele/bin"
    tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name" |
        gzip --no-name >"$out/$name.tar.gz"
}

dependencies() {
    if [[ -z $libraries ]]; then
        # dpkg-shlibdeps would ask for this machine's glibc, and cannot read another CPU's binary.
        echo "libc6 (>= $(newest_glibc "$binary"))"
        return
    fi
    # dpkg-shlibdeps requires a source package, so fake one with an empty debian/control.
    install -D /dev/null debian/control
    dpkg-shlibdeps -O deb/usr/bin/stele | cut -d = -f 2-
}

make_deb() {
    local depends
    stage deb /usr
    gzip --best --no-name deb/usr/share/man/man1/*
    mv deb/usr/share/zsh/{site-functions,vendor-completions}
    mv deb/usr/share/doc/stele/{LICENSE,copyright}
    # The file may get secrets, such as a bucket's keys.
    install -D -m 0600 "$here/deb/default" deb/etc/default/stele
    install -D -t deb/DEBIAN "$here"/deb/{postinst,prerm,postrm}
    # Runs postinst when etcd-client is removed, so that it links our etcdctl in its place.
    echo 'interest-noawait /usr/bin/etcdctl' >deb/DEBIAN/triggers
    echo /etc/default/stele >deb/DEBIAN/conffiles
    depends=$(dependencies)
    {
        cat "$here/deb/control"
        # Use a tilde for a prerelease, because dpkg sorts 1.0.0~rc1 before 1.0.0.
        echo "Version: ${version/-/\~}"
        echo "Architecture: $architecture"
        echo "Depends: $depends"
        echo "Installed-Size: $(du -sk --apparent-size deb/usr | cut -f 1)"
    } >deb/DEBIAN/control
    dpkg-deb --root-owner-group -Zxz --build deb "$out/$deb" >/dev/null
}

mkdir -p "$out"
cd "$work"
export GOARCH=$architecture
# Without symbols, as in the image.
GOFLAGS="${GOFLAGS:-} -ldflags=-s" "$here/build-reference.sh" . etcdctl >&2
notices=("$here/notices.py" --etcdctl --target "$cpu-unknown-linux-gnu")
[[ -n $libraries ]] || notices+=(--toolchain "$("$here/install-toolchain.sh")")
"${notices[@]}" >NOTICES
"${notices[@]}" --sbom >"$out/$name.cdx.json"
make_archive
make_deb
cd "$out"
sha256sum stele-*.tar.gz stele_*.deb stele-*.cdx.json | tee SHA256SUMS
