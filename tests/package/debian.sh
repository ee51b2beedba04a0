#!/usr/bin/env bash
# Boots a Debian made with debootstrap, without a network, and runs service.sh and production.sh there
# on the given .deb. Needs root. STELE_REFERENCE_ETCD is the etcd to move from, with etcdutl beside it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source scripts/apt.sh
deb=$(cd "$OLDPWD" && realpath "${1:?the .deb to test}")
etcd=${STELE_REFERENCE_ETCD:?must name real etcd}
packages=()
command -v debootstrap >/dev/null || packages+=(debootstrap)
command -v systemd-nspawn >/dev/null || packages+=(systemd-container)
install_packages "${packages[@]}"

scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT
root=$scratch/debian

# boot SCRIPT: runs that script of this folder as the system's only service.
boot() {
    cat >"$root/etc/systemd/system/package-test.service" <<END
[Unit]
SuccessAction=poweroff
FailureAction=poweroff

[Service]
Type=oneshot
User=root
WorkingDirectory=/root
ExecStart=/root/tests/package/$1
TimeoutStartSec=20min
StandardOutput=truncate:/root/log
END
    # systemd blocks if nobody reads its console.
    timeout --foreground 1500 systemd-nspawn --directory "$root" --private-network --register=no --keep-unit \
        --console=read-only --boot systemd.unit=package-test.service </dev/null >"$scratch/console" ||
        { tail -n 30 "$scratch/console" "$root/root/log" >&2 && exit 1; }
    cat "$root/root/log"
    grep -qx "$1 passed" "$root/root/log"
}

debootstrap --variant=minbase --include=systemd,systemd-container,dbus,iproute2,openssh-server,cron,curl,openssl,sudo,etcd-server \
    "${STELE_DEBIAN:-bookworm}" "$root" >"$scratch/log" ||
    { tail -n 30 "$scratch/log" >&2 && exit 1; }
rm "$root"/var/cache/apt/archives/*.deb
echo '127.0.0.1 localhost' >"$root/etc/hosts"
cp "$deb" "$root/root/stele.deb"
cp "${etcd%/*}/etcdutl" "$root/usr/local/bin"
cp -a "$root" "$scratch/machine"
mkdir -p "$root/var/lib/machines"
mv "$scratch/machine" "$root/var/lib/machines/template"

cp -r --parents docs/operate scripts tests/{package,support,clients/pages,clients/check.sh} "$root/root"
# Use the unit and the user of Debian's package, but a release that stele can go back to.
cp "$etcd" "$root/usr/bin/etcd"
boot service.sh
boot production.sh
