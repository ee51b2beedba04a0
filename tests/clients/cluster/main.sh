#!/usr/bin/env bash
# Checks etcdctl's output in unusual cluster states: refused membership changes, a learner, a
# removed member, a lost majority. Each command goes to a specific member. The output is compared
# with expected.txt, which was recorded from real etcd:
#
#   STELE_RECORD=1 STELE_SERVER=etcd tests/clients/run.sh cluster
#
# This script starts the members from STELE_SERVER. Generated ids are replaced by placeholders. The
# client library's warnings are dropped, because they depend on whether the client or the server
# notices a timeout first.
set -Eeuo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../../../scripts/servers.sh"
scratch=$(mktemp -d)
use_servers "$scratch" 4
unset ETCDCTL_ENDPOINTS ETCDCTL_DIAL_TIMEOUT
export LC_ALL=C
declare -A id
finish() {
    local code=$?
    if ((code != 0)); then
        tail -n 20 "$scratch"/log* >&2 || true
        # Print the reason last, where readers look for it.
        cat "$scratch/failure" >&2 || true
    fi
    kill_servers
    rm -rf "$scratch"
}
trap finish EXIT
trap 'echo "cluster: line $LINENO: failed: $BASH_COMMAND" >>"$scratch/failure"' ERR

# start MEMBER CLUSTER STATE. The long election timeout avoids spurious elections on a busy machine.
start() { start_member "$1" "$STELE_SERVER" "$2" --initial-cluster-state "$3" --election-timeout 2500; }
at() { etcdctl --endpoints "127.0.0.1:$(client_port "$1")" "${@:2}"; }
term() { at 1 endpoint status -w fields | sed -n 's/^"RaftTerm" : //p' | head -n 1; }
leader() { at 1 endpoint status --cluster | awk -F ', ' '$9 == "true" { print $2 }'; }

named() {
    local script='' member
    for member in "${!id[@]}"; do
        script+="s/${id[$member]}/<id of m$member>/g;"
    done
    for member in 1 2 3 4; do
        script+="s/127\.0\.0\.1:$(client_port "$member")/<m$member>/g;"
        script+="s#$(peer_url "$member")#<peer url of m$member>#g;"
    done
    script+='s/^lease [0-9a-f]+ granted/lease <id> granted/; s/^[0-9a-f]{10,16}$/<lease>/;'
    # etcdctl pads short ids to 16 columns, so remove the padding too.
    script+='s/cluster +[0-9a-f]{10,16}/cluster <id>/; s/ in cluster +/ in cluster /; s/^Member +/Member /;'
    script+='s/took:? [^ ]+/took <time>/; s/[ \t]+$//'
    grep -vE '^(\{"level"|\\?$|ETCD_)' | sed -E "$script" || true
}
# Runs etcdctl against one member. If a stream is refused before the client has sent its first
# message, the library reports only EOF. We retry in that case. etcd has the same race.
said_at() {
    local said
    for _ in {1..20}; do
        said=$(timeout 60 etcdctl --endpoints "127.0.0.1:$(client_port "$1")" "${@:2}" 2>&1 || true)
        [[ $said == *"Error: EOF"* ]] || break
    done
    echo "$said"
}
# Prints a command and its normalised output.
at_member() {
    {
        echo "> m$1: ${*:2}"
        said_at "$@"
    } | named
}
list_of() {
    echo "> m$1: member list, by name"
    at "$1" member list | sort -t , -k 3 | named
}
http() {
    # Sort, because etcd lists its checks in random order.
    echo "> m$1: GET $2"
    curl -s -m 20 -w '\n%{http_code}\n' "http://127.0.0.1:$(client_port "$1")$2" | sort | named
}

refusals() {
    at_member 2 move-leader "${id[3]}"
    at_member 1 move-leader 1234
    at_member 1 move-leader "${id[1]}"
    at_member 2 member remove 1234
    at_member 2 member promote 1234
    at_member 2 member promote "${id[3]}"
    at_member 2 member update 1234 --peer-urls http://127.0.0.1:1
    at_member 2 member add x --peer-urls "$(peer_url 2)"
    at_member 2 member add x --peer-urls 127.0.0.1:1
}
learner() {
    id[4]=$(at 3 member add m4 --learner --peer-urls "$(peer_url 4)" | sed -nE 's/^Member +([0-9a-f]+) added.*/\1/p')
    at_member 2 member add m5 --learner --peer-urls http://127.0.0.1:1
    list_of 2
    at_member 2 member promote "${id[4]}"
    at_member 1 move-leader "${id[4]}"
    start 4 "m4=$(peer_url 4),$cluster" existing
    at_member 2 put a 1
    until_ok at 4 get a --consistency=s
    local command
    for command in 'get a' 'put a 2' 'del a' 'lease grant 60' 'lease list' 'lease timetolive 1234' \
        'lease keep-alive 1234 --once' 'compact 1' 'member list' 'alarm list' 'endpoint health' \
        'endpoint hashkv' 'defrag' 'watch a --rev=1' "member promote ${id[4]}" \
        "move-leader ${id[4]}"; do
        # shellcheck disable=SC2086
        at_member 4 $command
    done
    until_ok at 2 member promote "${id[4]}"
    at_member 2 member promote "${id[4]}"
    until_ok at 4 get a
    at_member 4 get a
}
removal() {
    at_member 3 member remove "${id[4]}"
    until_ok has_exited 4
    at_member 2 member remove "${id[4]}"
    start 4 "m4=$(peer_url 4),$cluster" existing
    until_ok has_exited 4
    list_of 2
}
without_majority() {
    at_member 2 lease grant 600
    # Some expected outputs need the client to time out before the server does.
    export ETCDCTL_COMMAND_TIMEOUT=5s
    stop_server 3 KILL
    stop_server 1 KILL
    # Wait until the surviving member has noticed that it has no leader.
    until_ok bash -c "etcdctl --endpoints 127.0.0.1:$(client_port 2) endpoint status | grep 'no leader'"
    local command
    for command in 'get a' 'get a --consistency=s' 'put a 2' 'endpoint health' 'member list' \
        'member add q --peer-urls http://127.0.0.1:1' 'lease timetolive 1234' \
        'lease keep-alive 1234 --once' 'lease list' 'alarm list' 'compact 1' \
        "move-leader ${id[3]}" 'defrag' 'endpoint hashkv'; do
        # shellcheck disable=SC2086
        at_member 2 $command
    done
    local path
    for path in /health '/health?serializable=true' /readyz /livez; do http 2 "$path"; done
}

leads_first() {
    local now
    now=$(leader)
    [[ $now == "${id[1]}" ]] && return
    for member in 2 3; do
        [[ $now == "${id[$member]}" ]] && at "$member" move-leader "${id[1]}"
    done
    return 1
}
# Starts three new members and makes the first the leader.
found() {
    local member
    export ETCDCTL_COMMAND_TIMEOUT=60s
    for member in 1 2 3; do start "$member" "$cluster" new; done
    for member in 1 2 3; do
        until_ok at "$member" endpoint health
        id[$member]=$(at "$member" member list | awk -F ', ' -v name="m$member" '$3 == name { print $1 }')
    done
    # etcd adds a member only after the existing members have been connected for five seconds.
    sleep 6
    until_ok leads_first
}

cluster=m1=$(peer_url 1),m2=$(peer_url 2),m3=$(peer_url 3)
# A stalled machine can cause an election. Start over in that case, as outputs depend on the leader.
for _ in 1 2 3; do
    found
    begun=$(term)
    {
        refusals
        learner
        removal
    } >"$scratch/shown"
    ended=$(term)
    without_majority >>"$scratch/shown"
    [[ $begun != "$ended" ]] || break
    echo "REPEATED cluster: an election came in between (term $begun, then $ended)" >&2
    kill_servers
    rm -r "$scratch"/data?
done
if [[ ${STELE_RECORD:-} == 1 ]]; then
    cp "$scratch/shown" "$here/expected.txt"
    echo "cluster: recorded"
    exit
fi
diff --unified=5 "$here/expected.txt" "$scratch/shown" >>"$scratch/failure"
echo "cluster: $(grep -c '^> ' "$scratch/shown") answers as etcd gives them"
