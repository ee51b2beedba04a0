# shellcheck shell=bash
# Runs the blocks of docs/operate/runbooks.md, for runbooks.sh and tests/package/production.sh.
#
# The caller defines `on MACHINE COMMANDS`, which runs commands on the machine with that number, and
# `home MACHINE`, which prints their working directory. It has called `use_servers` for server 0.
source tests/clients/check.sh
source tests/support/page.sh
source scripts/servers.sh

runbook() { code_block docs/operate/runbooks.md "$1" "$2"; }

# connected MACHINE COMMANDS: runs the commands as the page's section "Connect" says.
connected() { on "$1" "$(runbook Connect 1)"$'\n'"$2"; }

# step RUNBOOK BLOCK MACHINE...: runs that block on one machine after the other.
step() {
    local commands machine
    commands=$(runbook "$1" "$2") || return
    for machine in "${@:3}"; do connected "$machine" "$commands" || return; done
}

# has_value VALUE MACHINE...: whether these members serve that value of the key `kept`.
has_value() {
    local machine
    for machine in "${@:2}"; do
        connected "$machine" "stele get kept | grep -x $1" || return
    done
}

member_id() { connected 1 'etcdctl member list' | grep ", m$1," | cut -d , -f 1; }

# save_two_backups: writes right.db and wrong.db, in which `kept` has these values at the same revision.
save_two_backups() {
    local value
    for value in right wrong; do
        start_server 0 "$(command -v stele)" --data-dir "${servers:?}/$value"
        stele put kept $value --endpoints "$(client_url 0)"
        stele snapshot save "$servers/$value.db" --endpoints "$(client_url 0)"
        stop_server 0
    done
}

# restore_differently TOOL: stops all members, and restores m1 and m2 from right.db, but m3 from wrong.db.
restore_differently() {
    local restore machine
    restore=$(runbook 'Clusters without `auto`' 3)
    step 'Restore a cluster' 2 1 2 3
    install -m 600 "$servers/right.db" "$(home 1)/backup.db"
    install -m 600 "$servers/right.db" "$(home 2)/backup.db"
    install -m 600 "$servers/wrong.db" "$(home 3)/backup.db"
    for machine in 1 2 3; do
        on $machine "${restore/stele snapshot/$1 snapshot}" &>"$servers/output" || { cat "$servers/output" >&2 && return 1; }
    done
}

start_with_two_histories() {
    restore_differently stele
    step 'Restore a cluster' 4 1 2 3
    until_ok has_value right 1 2
}

# etcdutl records no history id, so these members form one cluster, and then compare their data.
start_with_different_data() {
    local machine
    restore_differently etcdutl
    # An import is refused if a running peer has other keys, so each member imports alone.
    for machine in 1 2 3; do
        on $machine 'echo ETCD_STELE_SCRUB_PERIOD=2s >>/etc/default/stele; systemctl start --no-block stele'
        until_ok on $machine 'test -d /var/lib/stele/member.before-stele'
        on $machine 'systemctl stop stele'
    done
    step 'Restore a cluster' 4 1 2 3
    until_ok has_value right 1 2
}
