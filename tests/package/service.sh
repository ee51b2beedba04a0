#!/usr/bin/env bash
# Runs inside the system that debian.sh boots: installs, starts, restores, upgrades and removes
# stele.
set -euxo pipefail
trap 'journalctl --unit stele --lines 30' ERR
call() { curl --fail --silent "http://127.0.0.1:2379/v3/$1" --data "$2"; }
has_key() { [[ $(call kv/range '{"key":"YQ=="}') == *'"value":"Yg=="'* ]]; }
property() { systemctl show stele --value --property "$1"; }

dpkg --install stele.deb
[[ $(property ActiveState) == inactive ]]
echo ETCD_LOG_FORMAT=console >>/etc/default/stele
systemctl enable --now stele
call kv/put '{"key":"YQ==","value":"Yg=="}'
grep -q ETCD_LOG_FORMAT=console "/proc/$(property MainPID)/environ"
[[ $(stat --format %u "/proc/$(property MainPID)") != 0 ]]

# Follow the migration in docs/install.md: restore as root, and let systemd change the files' owner.
stele snapshot save move.db
systemctl stop stele
rm -r /var/lib/stele /var/lib/private/stele
stele snapshot restore move.db --data-dir /var/lib/stele
systemctl start stele
has_key

before=$(property MainPID)
dpkg --install stele.deb
[[ $(property MainPID) != "$before" ]]
has_key

last=$(property MainPID)
dpkg --purge stele
[[ ! -e /proc/$last && $(property LoadState) == not-found ]]
[[ -z $(find /etc /usr -name '*stele*') && -f /var/lib/stele/member/FORMAT ]]
echo 'the package passed'
