#!/usr/bin/env bash
# Boots a Debian made with debootstrap, without a network, and runs service.sh there on the
# given .deb. Needs root. STELE_REFERENCE_ETCD is the etcd to move from.
#
# The test installs, runs and removes the .deb under systemd, and moves etcd's unit to stele and back.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../../scripts/apt.sh"
deb=${1:?the .deb to test}
packages=()
command -v debootstrap >/dev/null || packages+=(debootstrap)
command -v systemd-nspawn >/dev/null || packages+=(systemd-container)
install_packages "${packages[@]}"

scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT
root=$scratch/debian
debootstrap --variant=minbase --include=systemd,curl,openssl,sudo,etcd-server \
    "${STELE_DEBIAN:-bookworm}" "$root" >"$scratch/log" ||
    { tail -n 30 "$scratch/log" >&2 && exit 1; }
cp "$deb" "$root/root/stele.deb"
cp "$here/service.sh" "$here/../support/page.sh" "$here"/../../docs/operate/{machines,moving}.md "$root/root"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
# Use the unit and the user of Debian's package, but a release that stele can go back to.
cp "${STELE_REFERENCE_ETCD:?must name real etcd}" "$root/usr/bin/etcd"
cat >"$root/etc/systemd/system/package-test.service" <<END
[Unit]
SuccessAction=poweroff
FailureAction=poweroff

[Service]
Type=oneshot
WorkingDirectory=/root
ExecStart=/root/service.sh
StandardOutput=file:/root/log
END
timeout --foreground 600 systemd-nspawn --directory "$root" --private-network --register=no --keep-unit \
    --console=passive --boot systemd.unit=package-test.service
cat "$root/root/log"
grep -qx 'the package passed' "$root/root/log"
