#!/usr/bin/env bash
# Runs inside the system that debian.sh boots: installs stele, moves etcd's service to it and back,
# and then starts, restores, upgrades and removes stele's own service.
set -euxo pipefail
trap 'journalctl --unit stele --unit etcd --lines 30' ERR
call() { curl --fail --silent "http://127.0.0.1:2379/v3/$1" --data "$2"; }
has_key() { [[ $(call kv/range '{"key":"YQ=="}') == *'"value":"Yg=="'* ]]; }
property() { systemctl show stele --value --property "$1"; }

dpkg --install stele.deb
[[ $(property ActiveState) == inactive ]]

source tests/support/page.sh
program_of_etcd_unit() { readlink "/proc/$(systemctl show etcd --value --property MainPID)/exe"; }
systemctl start etcd
etcdctl endpoint health
stele check move
bash -ec "$(code_block docs/operate/moving.md systemd 1)"
[[ $(program_of_etcd_unit) == /usr/bin/stele ]]
call kv/put '{"key":"YQ==","value":"Yg=="}'
stele check cluster
bash -ec "$(code_block docs/operate/moving.md systemd 2)"
[[ $(program_of_etcd_unit) == /usr/bin/etcd ]]
has_key

echo ETCD_LOG_FORMAT=console >>/etc/default/stele
systemctl enable --now stele
[[ $(systemctl show etcd --value --property ActiveState) == inactive ]]
call kv/put '{"key":"YQ==","value":"Yg=="}'
grep -q ETCD_LOG_FORMAT=console "/proc/$(property MainPID)/environ"
[[ $(stat --format %u "/proc/$(property MainPID)") != 0 ]]

# Restore as root, and let systemd change the files' owner.
stele snapshot save move.db
systemctl stop stele
rm -r /var/lib/stele /var/lib/private/stele
stele snapshot restore move.db --data-dir /var/lib/stele
systemctl start stele
has_key

echo ETCD_STELE_AUDIT_LOG=/var/log/stele/audit.log >>/etc/default/stele
systemctl restart stele
call kv/put '{"key":"YQ==","value":"Yg=="}'
until grep -q KV/Put /var/log/stele/audit.log; do sleep 1; done

before=$(property MainPID)
dpkg --install stele.deb
[[ $(property MainPID) != "$before" ]]
has_key

last=$(property MainPID)
dpkg --purge stele
[[ ! -e /proc/$last && $(property LoadState) == not-found ]]
rmdir /etc/systemd/system/etcd.service.d
[[ -z $(find /etc /usr -name '*stele*') && -f /var/lib/stele/member/FORMAT ]]
echo 'service.sh passed'
