#!/usr/bin/env bash
# Checks three ways to install stele: the files that `make dist` wrote to the given folder,
# `make install`, and `cargo install --git`, which must find exactly one package with a binary.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
cd "${1:?the folder of make dist}"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR

# portable.sh checks the packages for the other architecture.
architecture=$(dpkg --print-architecture)
deb=$(echo ./*_"$architecture".deb)

files=(stele*)
equals "files with a checksum" ${#files[@]} "$(sha256sum --check SHA256SUMS | grep -c OK)"
pass "checksums"

tar -xf ./*-"$architecture".tar.gz -C "$scratch" --strip-components 1
[[ $("$scratch/bin/etcd" --version) == "etcd Version: 3.7."* ]]
[[ $("$scratch/bin/etcdutl" version) == "etcdutl version: 3.7."* ]]
[[ $("$scratch/bin/etcdctl" version) == "etcdctl version: 3.7."* ]]
[[ -x $scratch/lib/stele/bin/etcdctl ]]
for file in lib/systemd/system/stele.service share/{doc/stele/LICENSE,zsh/site-functions/_stele} \
    share/doc/stele/{docs/README.md,docs/operate/tls.md,proto/etcdserverpb/rpc.proto} \
    share/doc/stele/{proto/service-config.json,examples/generated-client/scheduler.go} \
    share/doc/stele/docker/test-cluster.yaml \
    share/bash-completion/completions/stele share/man/man1/stele{,-snapshot-restore}.1; do
    [[ -s $scratch/$file ]]
done
"$repository/tests/package/links.py" "$scratch/share/doc/stele"
pass "the archive"

if [[ $(uname -m) == x86_64 ]]; then
    source "$repository/scripts/apt.sh"
    command -v qemu-x86_64 >/dev/null || install_packages qemu-user
    fails_with "an old CPU" "needs an x86-64-v2 CPU" qemu-x86_64 -cpu qemu64 "$scratch/bin/stele" --version
    qemu-x86_64 -cpu Nehalem "$scratch/bin/stele" --version >/dev/null
    pass "the oldest CPU"
fi

for library in rocksdb jemalloc lz4 zstd aws-lc-sys tokio; do
    # NOTICES must contain the heading of this library's licence text.
    grep -qE "^$library [0-9.]+\$" "$scratch/share/doc/stele/NOTICES"
    grep -q "\"pkg:[a-z]*/$library@" ./*.cdx.json
done
for module in go.etcd.io/etcd/etcdctl/v3 google.golang.org/grpc stdlib k8s.io/api; do
    grep -qE "^$module v?[0-9.]+\$" "$scratch/share/doc/stele/NOTICES"
    grep -q "\"pkg:[a-z]*/$module@" ./*.cdx.json
done
equals "build and test tools in the SBOM" "" "$(sed -En '/"(bindgen|proptest)"/p' ./*.cdx.json)"
pass "notices and SBOM"

[[ $(dpkg-deb --field "$deb" Depends) == *libc6* ]]
dpkg-deb --extract "$deb" "$scratch/deb"
grep -qx ExecStart=/usr/bin/stele "$scratch/deb/usr/lib/systemd/system/stele.service"
equals "the mode of the options" 600 "$(stat --format %a "$scratch/deb/etc/default/stele")"
[[ -s $scratch/deb/usr/share/doc/stele/docs/operate/backup.md ]]
"$repository/tests/package/links.py" "$scratch/deb/usr/share/doc/stele"
pass "the .deb"

# Install into an empty root, before and after a package that has the path of Debian's etcdctl.
root=$scratch/root
mkdir -p "$root"/var/lib/dpkg/{info,updates} "$scratch"/client/{DEBIAN,usr/bin}
stand_in() {
    printf '%s\n' "$@" 'Version: 1' 'Architecture: all' 'Maintainer: nobody' 'Description: a stand-in'
}
# dpkg runs the triggers of a package only if its dependencies are met.
stand_in 'Package: libraries' 'Status: install ok installed' \
    "Provides: $(dpkg-deb --field "$deb" Depends | tr -d '>')" >"$root/var/lib/dpkg/status"
stand_in 'Package: etcd-client' >"$scratch/client/DEBIAN/control"
echo theirs >"$scratch/client/usr/bin/etcdctl"
dpkg-deb --root-owner-group --build "$scratch/client" >/dev/null
in_root() {
    dpkg --root "$root" --log /dev/null --force-script-chrootless,not-root,bad-path "$@" \
        >"$scratch/log" 2>&1 || { cat "$scratch/log" >&2 && return 1; }
}
has_ours() { cmp "$root/usr/bin/etcdctl" "$scratch/bin/etcdctl"; }
has_theirs() { cmp "$root/usr/bin/etcdctl" "$scratch/client/usr/bin/etcdctl"; }
in_root --install "$deb"
has_ours
in_root --install "$scratch/client.deb"
has_theirs
in_root --purge stele
has_theirs
in_root --install "$deb"
has_theirs
in_root --purge etcd-client
has_ours
in_root --install "$deb"
has_ours
in_root --purge stele
[[ ! -L $root/usr/bin/etcdctl ]]
pass "etcdctl, with and without etcd-client"

mkdir -p "$scratch/former/DEBIAN"
stand_in 'Package: stele' | sed 's/^Version: 1/Version: 0.7.0/' >"$scratch/former/DEBIAN/control"
echo /etc/default/stele >"$scratch/former/DEBIAN/conffiles"
install -D -m 644 "$scratch/deb/etc/default/stele" "$scratch/former/etc/default/stele"
dpkg-deb --root-owner-group --build "$scratch/former" >/dev/null
in_root --install "$scratch/former.deb"
echo AWS_SECRET_ACCESS_KEY=secret >>"$root/etc/default/stele"
in_root --install "$deb"
grep -q AWS_SECRET_ACCESS_KEY "$root/etc/default/stele"
equals "the mode of the options after an upgrade" 600 "$(stat --format %a "$root/etc/default/stele")"
pass "an upgrade from 0.7.0 closes the options"

install -D -m 644 /dev/null "$scratch/a b/etc/default/stele"
make -s -C "$repository" install server="$scratch/bin/stele" DESTDIR="$scratch/a b" PREFIX=/opt/s
equals "the mode of earlier options" 600 "$(stat --format %a "$scratch/a b/etc/default/stele")"
equals "installed programs" stele "$(ls "$scratch/a b/opt/s/bin")"
[[ -x "$scratch/a b/opt/s/lib/stele/bin/etcd" ]]
grep -qx ExecStart=/opt/s/bin/stele "$scratch/a b/opt/s/lib/systemd/system/stele.service"
# Otherwise systemd gives up on a member that cannot start for a while, as on a full disk.
grep -qx StartLimitIntervalSec=0 "$scratch/a b/opt/s/lib/systemd/system/stele.service"
pass "make install"

cd "$repository"
for manifest in $(git ls-files '*/Cargo.toml'); do
    metadata=$(cargo metadata --no-deps --format-version 1 --manifest-path "$manifest")
    [[ $metadata != *'"kind":["bin"]'* ]]
done
pass "only the server's package has a binary"
echo "packages: $passed passed, 0 failed"
