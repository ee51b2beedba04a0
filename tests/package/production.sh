#!/usr/bin/env bash
# Runs inside the system that debian.sh boots: follows docs/operate/machines.md on three machines, tries
# to reach the data without permission, and then follows each runbook.
set -Eeuo pipefail
source tests/clients/pages/steps.sh
source tests/package/machines.sh
use_servers "$(mktemp -d)" 0
show_logs() {
    local machine
    for machine in 1 2 3 4; do
        journalctl --unit "m$machine" --lines 3
        on $machine 'journalctl --unit "stele*" --lines 20 --output cat'
    done
}
trap '(($? == 0)) || show_logs' EXIT
trap 'echo "FAILED in line $LINENO: $BASH_COMMAND" >&2' ERR
# The value of `kept`, which only root may read.
SECRET=only-for-root

page() { code_block docs/operate/machines.md "$1" "$2"; }
# at_desk COMMANDS: runs the commands on the administrator's computer, with the page's functions.
at_desk() { bash -eo pipefail -c "$(page 'Make the certificates' 1)"$'\n'"$1"; }

# set_up MACHINE [MEMBER]: follows "Set up each machine". MEMBER is appended to the list of members.
set_up() {
    on "$1" "$(page 'Set up each machine' 1)"
    on "$1" "$(page 'Set up each machine' 2 | sed "1s/m1/m$1/; 1s/1\$/$1/; 2s|\$|${2:+,$2}|")"
    on "$1" "$(page 'Set up each machine' 3)"
}

# as_client NAME ARGUMENT...: runs stele with that certificate.
as_client() {
    local keys=~/stele-keys
    stele "${@:2}" --endpoints https://10.0.0.1:2379 --cacert $keys/member-ca.crt --cert "$keys/$1.crt" --key "$keys/$1.key"
}

# status_of URL [NAME]: prints the HTTP status, or 000 for none. Calls from m2 with that certificate,
# because a member also checks the address of a peer.
status_of() {
    on 2 "cd /etc/stele; curl --silent --output /dev/null --write-out '%{http_code}' --cacert member-ca.crt \
        ${2:+--cert $2.crt --key $2.key} $1 || true"
}

check_ports() {
    local machine client peer path
    for machine in 1 2 3; do
        client=https://10.0.0.$machine:2379/version
        equals 'the client port, for a client' 200 "$(status_of $client root)"
        equals 'the client port, without a certificate' 000 "$(status_of $client)"
        equals "the client port, with a member's certificate" 000 "$(status_of $client member)"

        peer=https://10.0.0.$machine:2380/members
        equals 'the peer port, for a member' 200 "$(status_of $peer member)"
        equals 'the peer port, without a certificate' 000 "$(status_of $peer)"
        equals "the peer port, with a client's certificate" 000 "$(status_of $peer root)"
    done

    equals 'the metrics' 200 "$(status_of http://10.0.0.1:2381/metrics)"
    for path in 'v3/kv/range --data {}' members debug/vars debug/pprof/ console/; do
        equals "/$path on the metrics port" 404 "$(status_of "http://10.0.0.1:2381/$path")"
    done
    fails_with 'gRPC on the metrics port' '404 Not Found' stele get kept --endpoints http://10.0.0.1:2381
}

check_files() {
    local search="grep -rlsaE -e '-BEGIN PRIVATE KEY-|$SECRET' /etc /home /run /tmp /var" machine
    contains "what root finds" /etc/stele/root.key "$(on 1 "$search || true")"
    contains "what root finds" /var/backups/stele/day- "$(on 1 "$search || true")"
    for machine in 1 2 3; do
        equals "what an ordinary user of m$machine finds" '' "$(as_admin $machine "$search || true")"
        equals "the mode of m$machine's options" 600 "$(on $machine 'stat --format %a /etc/default/stele')"
    done
    equals "open files on the administrator's computer" '' "$(find ~/stele-keys -perm /077)"
}

# check_cluster RUNBOOK: three voters have the data, and authentication is on.
check_cluster() {
    until_ok has_value $SECRET 1 2 3
    equals "the voters after '$1'" 'm1 false m2 false m3 false' \
        "$(connected 1 'etcdctl member list' | cut -d , -f 3,6 | tr -d , | sort | xargs)"
    fails_with "another user's key after '$1'" 'permission denied' as_client app get kept
    pass "$1"
}

replace_m3() {
    local block
    for block in 1 2 3; do step 'Replace a member' $block 3; done
}

# fill KEYS: writes to that many keys in turn, until the store is full.
fill() {
    fails_with 'the last put' 'database space exceeded' \
        connected 1 "for count in {1..100}; do head -c 200000 /dev/urandom | stele put /runaway/\$((count % $1)); done"
    contains 'the alarms' NOSPACE "$(step 'Clear a full store' 5 1)"
}
has_no_alarm() { [[ -z $(step 'Clear a full store' 5 1) ]] && connected 1 'stele put probe ok'; }

served_certificate() {
    on "$1" "openssl s_client -connect 10.0.0.$1:2379 -cert /etc/stele/root.crt -key /etc/stele/root.key 2>/dev/null | openssl x509"
}

# start_without_tls MACHINE: starts a member of an open cluster, as the manual of 0.7.0 had it.
start_without_tls() {
    on "$1" "rm -r /etc/stele /etc/systemd/system/stele.service.d
cat >/etc/default/stele <<END
ETCD_NAME=m$1
ETCD_LISTEN_CLIENT_URLS=http://10.0.0.$1:2379,http://127.0.0.1:2379
ETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.$1:2379
ETCD_LISTEN_PEER_URLS=http://10.0.0.$1:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.$1:2380
ETCD_INITIAL_CLUSTER=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
ETCD_INITIAL_CLUSTER_TOKEN=production
ETCD_INITIAL_CLUSTER_STATE=auto
END
systemctl daemon-reload
systemctl start --no-block stele"
}

dpkg --install stele.deb >/dev/null
boot_machines 1 2 3 4

at_desk "$(page 'Make the certificates' 2)"
for machine in 1 2 3; do set_up $machine; done
for machine in 1 2 3; do on $machine "$(page 'Start the cluster' 1)"; done
for machine in 1 2 3; do until_ok connected $machine 'stele get kept'; done
check_ports
pass 'the ports are closed before authentication is on'

on 1 "$(page 'Start the cluster' 2)"
connected 1 "$(page 'Let an application in' 1)"
at_desk "$(page 'Let an application in' 2)"
at_desk "$(page 'Let an application in' 3)"
connected 1 "stele put kept $SECRET"
check_cluster 'A cluster on three machines'

at_desk 'client stranger; sign client-ca nameless -subj /O=app; new forged -subj /CN=root -addext basicConstraints=CA:FALSE'
contains "the application's key" hello "$(as_client app get /app/greeting)"
fails_with 'a snapshot for the application' 'permission denied' as_client app snapshot save stolen.db
fails_with 'a certificate without a user' 'permission denied' as_client stranger get /app/greeting
fails_with 'a certificate without a name' 'permission denied' as_client nameless get /app/greeting
fails_with 'an empty password' 'no password user' as_client nameless get kept --user root --password ''
fails_with 'a self-signed certificate of root' Error as_client forged get kept
connected 1 'etcdctl user add gateway --interactive=false <<<secret'
at_desk 'curl --silent --fail --cacert member-ca.crt --cert nameless.crt --key nameless.key --output /dev/null \
    --data @- https://10.0.0.1:2379/v3/auth/authenticate' <<<'{"name": "gateway", "password": "secret"}'
pass 'each user gets only what was granted'

contains 'the timers' stele-backup.service "$(on 1 'systemctl list-timers')"
on 1 'systemctl start stele-backup'
check_files
pass 'only root can read keys, data and backups'

# cron needs up to a minute, so its file is checked later.
on 2 "crontab - <<'END'
$(code_block docs/operate/backup.md 'Save a snapshot' 3 | sed 's/^0 3/* */')
END"

former=$(member_id 3)
replace_m3
[[ $(member_id 3) != "$former" ]]
check_cluster 'Replace a member'

at_desk 'member m4 10.0.0.4'
set_up 4 m4=https://10.0.0.4:2380
step 'Replace a member' 2 4
step 'Replace a member' 3 4
step 'Add a member' 1 1 2 3
until_ok has_value $SECRET 4
on 1 'grep "^ETCD_INITIAL_CLUSTER=.*m4=https://10.0.0.4:2380" /etc/default/stele'
pass 'Add a member'

step 'Remove a member' 1 4
until_ok connected 1 "$(runbook 'Remove a member' 2 | sed 1s/m3/m4/)"
step 'Add a member' 1 1 2 3
equals 'the listed members' 'm1 m2 m3' "$(on 1 'grep ^ETCD_INITIAL_CLUSTER= /etc/default/stele' | grep -o 'm[0-9]' | sort | xargs)"
check_cluster 'Remove a member'

former=$(served_certificate 1)
at_desk "$(page 'Make the certificates' 2)"
step 'Renew the certificates' 1 1 2 3
[[ $(served_certificate 1) != "$former" ]]
check_cluster 'Renew the certificates'

mv ~/stele-keys ~/leaked-keys
at_desk "$(page 'Make the certificates' 2)"
for machine in 1 2 3; do on $machine "$(runbook 'Renew the certificates' 1 | sed '$d')"; done
fails_with 'a certificate of the former CA' Error stele get kept --endpoints https://10.0.0.1:2379 \
    --cacert ~/stele-keys/member-ca.crt --cert ~/leaked-keys/root.crt --key ~/leaked-keys/root.key
at_desk "$(page 'Let an application in' 2)"
check_cluster 'Replace the CAs'

until_ok on 2 "grep -l $SECRET /var/backups/stele/etcd-?.db"
on 2 'crontab -r'
pass "backup.md's line for cron"

for machine in 1 2 3; do
    connected $machine 'echo ETCD_QUOTA_BACKEND_BYTES=4MB >>/etc/default/stele; systemctl restart stele'
    until_ok has_value $SECRET $machine
done
fill 100
for block in 1 2 3; do step 'Clear a full store' $block 1; done
until_ok has_no_alarm
fill 1
step 'Clear a full store' 3 1
until_ok has_no_alarm
fill 100
step 'Clear a full store' 4 1 2 3
until_ok has_no_alarm
check_cluster 'Clear a full store'

on 3 'systemctl start stele-backup'
step 'Restore a cluster' 1 3
connected 1 'stele put kept lost; stele put later lost'
step 'Restore a cluster' 2 1 2 3
step 'Restore a cluster' 3 3
step 'Restore a cluster' 4 3 1 2
until_ok has_value $SECRET 1 2 3
step 'Restore a cluster' 5 1
equals 'keys that are newer than the backup' '' "$(connected 1 'stele get later')"
check_cluster 'Restore a cluster'

step 'Replace a member' 1 1 3
contains 'the status without a majority' 10.0.0.2 "$(connected 2 'stele status -w table')"
step 'Rebuild the cluster from one member' 1 2
for machine in 1 3; do
    step 'Replace a member' 2 $machine
    step 'Replace a member' 3 $machine
done
on 2 'systemctl restart stele'
check_cluster 'Rebuild the cluster from one member'

check_ports
check_files
pass 'the runbooks have opened no port and no file'

save_two_backups
start_with_two_histories
until_ok on 3 "journalctl --unit stele | grep 'another history'"
replace_m3
until_ok has_value right 1 2 3
pass 'Members have different histories'

start_with_different_data
until_ok on 3 "journalctl --unit stele | grep 'this member is damaged'"
until_ok has_value right 3
until_ok step "A member's data differs" 1 1
step "A member's data differs" 2 3
step 'Restore a cluster' 1 3
equals 'the new backup' right "$(on 3 'stele inspect backup.db get kept')"
pass "A member's data differs"

step 'Restore a cluster' 2 1 2 3
for machine in 1 2 3; do start_without_tls $machine; done
until_ok on 1 "stele put kept $SECRET"
on 1 'stele snapshot save old.db'
for machine in 1 2 3; do on $machine "$(runbook 'Restore a cluster' 2)"; done
at_desk "$(page 'Make the certificates' 2)"
for machine in 1 2 3; do set_up $machine; done
connected 1 "$(runbook 'Restore a cluster' 1 | sed '1s/=.*/=old.db/')"
step 'Restore a cluster' 3 1
step 'Restore a cluster' 4 1 2 3
on 1 "$(page 'Start the cluster' 2)"
until_ok step 'Restore a cluster' 5 1
check_ports
check_cluster "upgrade.md's Closing a cluster on three machines"
echo 'production.sh passed'
