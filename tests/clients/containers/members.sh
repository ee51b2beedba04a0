#!/usr/bin/env bash
# Checks which members docker/members adds and removes. Scripts stand in for etcdctl and for the name
# server. Then checks, with the real etcdctl and a real server, who gets the password of etcdctl-login.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
source scripts/servers.sh
scratch=$(mktemp -d)
use_servers "$scratch" 0
trap 'kill_servers; rm -rf "$scratch"' EXIT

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

cluster 3
sed -i '2s/http:/https:/' "$scratch/list"
fails_with "another scheme" "db-1 would listen on $(url 1)" members job leave db 2
equals "another scheme" "" "$(changes)"
pass "no upgrade gives a pod another scheme than its member has"

unset -f sleep
tls=tests/data/tls
secure=https://127.0.0.1:$(spare_port 0)
start_server 0 "$STELE_SERVER" --listen-client-urls "$(client_url 0),$secure" \
    --cert-file $tls/server.pem --key-file $tls/server.pem

# job ENDPOINT [VARIABLE=VALUE]...: calls the server as a job of Bitnami's chart does.
job() {
    env -i PATH="$PWD/docker:$PATH" ETCDCTL_ENDPOINTS="$1" "${@:2}" bash -c \
        '. docker/bitnami/libetcd.sh && set -x && etcdctl $(etcdctl_auth_flags) member list' 2>&1
}
# login ENDPOINT [VARIABLE=VALUE]...: calls it as the image's own scripts do.
login() { env -i PATH="$PWD/docker:$PATH" "${@:2}" sh -c '. etcdctl-login && etcdctl --endpoints "$0" member list' "$1"; }
certificate_of() { sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$tls/$1.pem"; }
UNKNOWN='signed by unknown authority'
PASSWORD=ETCD_ROOT_PASSWORD=s3cret
SKIP=ETCD_EXTRA_AUTH_FLAGS=--insecure-skip-tls-verify

certificate_of stranger >"$scratch/cert.pem"
fails_with "another certificate" "$UNKNOWN" login "$secure" $PASSWORD ETCD_CERT_FILE="$scratch/cert.pem"
fails_with "a self-signed certificate" "$UNKNOWN" login "$secure" $PASSWORD ETCD_AUTO_TLS=true
fails_with "a job that skips verification" "$UNKNOWN" job "$secure" $PASSWORD $SKIP ETCD_CERT_FILE="$scratch/cert.pem"
pass "an unverified server gets no password"

cp $tls/users-ca.pem "$scratch/ca.crt"
contains "the secret's CA" started "$(login "$secure" $PASSWORD ETCD_CERT_FILE="$scratch/cert.pem")"
rm "$scratch/ca.crt"
certificate_of server >"$scratch/cert.pem"
contains "a shared certificate" started "$(login "$secure" $PASSWORD ETCD_CERT_FILE="$scratch/cert.pem")"
contains "the probe, with a key beside the certificate" healthy \
    "$(env PATH="$PWD/docker:$PATH" $PASSWORD ETCD_CERT_FILE=$tls/server.pem healthcheck "$(spare_port 0)")"
contains "no password" started "$(job "${secure#*://}" $SKIP ETCD_AUTO_TLS=true)"
contains "no password and no TLS" started "$(job "127.0.0.1:$(client_port 0)")"
pass "the scripts reach their own cluster"

trace=$(job "127.0.0.1:$(client_port 0)" $PASSWORD)
equals "the job's command line" "+ etcdctl member list" "$(grep '^+ etcdctl ' <<<"$trace")"
pass "the process list shows no password"
echo "members: $passed passed, 0 failed"
