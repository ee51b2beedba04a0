#!/usr/bin/env bash
# Checks which members docker/members adds and removes. Scripts stand in for etcdctl and for the name
# server, so nothing is dialled.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# The cluster has the members in the file `list`, and is down without that file. With the file
# `no-majority`, a login fails.
cat >"$scratch/etcdctl" <<'END'
#!/bin/sh
cd "$TMPDIR"
[ -e list ] || exit 1
if [ -e no-majority ]; then echo 'etcdserver: request timed out' >&2 && exit 1; fi
case $2 in
list) cat list ;;
add) echo "add $3" >>changes && cat list && echo "$5" ;;
remove) echo "remove $3" >>changes ;;
esac
END
cat >"$scratch/getent" <<'END'
#!/bin/sh
grep --quiet --fixed-strings --line-regexp "$2" "$TMPDIR/pods"
END
chmod +x "$scratch"/{etcdctl,getent}

# The script's pauses only advance its clock.
sleep() { SECONDS=$((SECONDS + $1)); }
export -f sleep

url() { echo "http://db-$1.pods.test:2380"; }

# cluster COUNT: that many pods run, and each is a member whose id is its number.
cluster() {
    local number
    rm -rf "${scratch:?}"/{list,pods,no-majority,data,member-confirmed}
    : >"$scratch/changes"
    for ((number = 0; number < $1; number++)); do
        echo "$number, started, db-$number, $(url $number), , false" >>"$scratch/list"
        echo "db-$number.pods.test" >>"$scratch/pods"
    done
}

# members NUMBER ARGUMENT...: runs the script in that pod of a release with three replicas.
members() {
    PATH=$scratch:$PWD/docker:$PATH TMPDIR=$scratch MY_POD_NAME=db-$1 ETCD_DATA_DIR=$scratch/data \
        ETCD_INITIAL_ADVERTISE_PEER_URLS=$(url "$1") \
        ETCD_INITIAL_CLUSTER=db-0=$(url 0),db-1=$(url 1),db-2=$(url 2) docker/members "${@:2}"
}

changes() { xargs <"$scratch/changes"; }

cluster 2
settings=$(members 2 join)
contains "the server's settings" ETCD_INITIAL_CLUSTER_STATE=existing "$settings"
equals "a listed pod" "add db-2" "$(changes)"
pass "a listed pod joins"

touch "$scratch/no-majority"
equals "the second start" "$settings" "$(members 2 join 2>/dev/null)"
pass "a pod whose first start has failed needs no majority for the next"

cluster 3
fails_with "a pod beyond replicaCount" "does not list it" members 3 join
equals "a pod beyond replicaCount" "" "$(changes)"
pass "a pod that could not start adds no member"

cluster 5
members job leave db 3
equals "five pods" "remove 3 remove 4" "$(changes)"
pass "surplus members are removed"

cluster 3
rm "$scratch/list"
members job leave db 3 >/dev/null
pass "an upgrade that stops no pod needs no cluster"

cluster 5
touch "$scratch/no-majority"
fails_with "no majority" "their pods must keep running" members job leave db 3
pass "no pod stops while its member cannot be removed"
echo "members: $passed passed, 0 failed"
