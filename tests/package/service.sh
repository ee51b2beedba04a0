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

# shellcheck source=tests/support/page.sh
source ./page.sh
program_of_etcd_unit() { readlink "/proc/$(systemctl show etcd --value --property MainPID)/exe"; }
systemctl start etcd
etcdctl endpoint health
stele check move
bash -ec "$(code_block moving.md systemd 1)"
[[ $(program_of_etcd_unit) == /usr/bin/stele ]]
call kv/put '{"key":"YQ==","value":"Yg=="}'
stele check cluster
bash -ec "$(code_block moving.md systemd 2)"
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

# The manual's settings for TLS and the audit log. New files take effect only at the restart.
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=m1 \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
        -keyout /etc/stele/member.key -out "$1"
    cp "$1" /etc/stele/member.crt
}
read_with() { stele get a --endpoints 127.0.0.1:2479 --cacert "$1"; }
mkdir /etc/stele /etc/systemd/system/stele.service.d
{ echo '[Service]' && grep -o 'LoadCredential=.*' machines.md; } >/etc/systemd/system/stele.service.d/tls.conf
grep -oE 'ETCD_(CERT|KEY)_FILE=.*' machines.md >>/etc/default/stele
cat >>/etc/default/stele <<END
ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379,https://127.0.0.1:2479
ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379
ETCD_STELE_AUDIT_LOG=/var/log/stele/audit.log
END
certify first.crt
systemctl daemon-reload
systemctl restart stele
certify second.crt
read_with first.crt
systemctl restart stele
read_with second.crt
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
rm -r /etc/stele /etc/systemd/system/stele.service.d
[[ -z $(find /etc /usr -name '*stele*') && -f /var/lib/stele/member/FORMAT ]]
echo 'the package passed'
