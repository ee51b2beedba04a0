#!/usr/bin/env bash
# Checks the command line that docker/entry gives to the server, and when it prints Bitnami's line.
# A script stands in for the server, so this test needs no container engine.
set -euo pipefail
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
printf '#!/bin/sh\nIFS="|" && echo "$*"\n' >"$scratch/etcd"
printf '#!/bin/sh\nIFS="|" && echo "stele|$*"\n' >"$scratch/stele"
chmod +x "$scratch"/{etcd,stele}

# gives EXPECTED [VARIABLE=VALUE...] entry [ARGUMENT...]: EXPECTED has a bar between arguments.
gives() {
    local got
    got=$(env -i PATH="$scratch:$PWD/docker" STELE_BITNAMI_VARIABLES=yes "${@:2}")
    if [[ $got != "$1" ]]; then
        echo "entry.sh: ${*:2}: expected '$1', got '$got'" >&2
        exit 1
    fi
    echo "ok ${*:2}"
}
listen='--listen-client-urls|http://0.0.0.0:2379'
both="$listen|--advertise-client-urls|http://localhost:2379"

gives "$both" entry
gives "$both" entry ''
gives "$both|--stele-console=write" entry --stele-console=write
gives "$both|--data-dir|/my data" entry --data-dir '/my data'
gives "$both|--listen-peer-urls=http://a:1" entry --listen-peer-urls=http://a:1
gives "$listen|--advertise-client-urls|http://a:1" entry --advertise-client-urls http://a:1
for flag in --listen-client-urls -listen-client-urls --config-file; do
    gives "--name|a|$flag|value" entry --name a "$flag" value
    gives "$flag=value" entry "$flag=value"
done
for variable in ETCD_{,CFG_}{LISTEN,ADVERTISE}_CLIENT_URLS ETCD_LISTEN_CLIENT_URLS_FILE \
    ETCD_CONFIG_FILE ALLOW_NONE_AUTHENTICATION ETCD_ROOT_PASSWORD; do
    gives '' "$variable=value" entry
    gives '--name|a' "$variable=value" entry --name a
done
gives "$both|--name|a" STELE_BITNAMI_VARIABLES=no ETCD_ROOT_PASSWORD=secret entry --name a
gives --version entry --version
gives '--name|a' entry etcd --name a
gives "$both|--name|a" entry serve --name a
gives 'stele|put|a|b c' entry put a 'b c'
gives 'stele|a-future-command' entry a-future-command
gives 'stele|dev' entry stele dev
gives 'stele|dev|--host|0.0.0.0' entry dev
gives 'stele|dev|--host|127.0.0.1' entry dev --host 127.0.0.1
gives 'stele|dev|--chaos|--host=127.0.0.1' entry dev --chaos --host=127.0.0.1
gives 'stele|dev|--host|0.0.0.0|--|test|--host|a' entry dev -- test --host a

printf '#!/bin/sh\n' >"$scratch/members"
chmod +x "$scratch/members"

# announces EXPECTED [VARIABLE=VALUE...] entry [ARGUMENT...]: EXPECTED is all of stderr.
announces() {
    local got
    got=$(env -i PATH="$scratch:$PWD/docker" "${@:2}" 2>&1 >/dev/null)
    if [[ $got != "$1" ]]; then
        echo "entry.sh: ${*:2}: expected '$1', got '$got'" >&2
        exit 1
    fi
    echo "ok announces '$1' for ${*:2}"
}
for variable in ALLOW_NONE_AUTHENTICATION=yes ETCD_ROOT_PASSWORD_FILE=/secret; do
    announces '** etcd setup finished! **' "$variable" entry
done
# No line is printed without Bitnami's variables, in a pod, or for another command.
announces '' entry
announces '' ALLOW_NONE_AUTHENTICATION=yes ETCD_ON_K8S=yes entry
announces '' ALLOW_NONE_AUTHENTICATION=yes entry etcd
