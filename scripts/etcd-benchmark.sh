#!/usr/bin/env bash
# Runs etcd's own load generator (tools/benchmark) against etcd and stele, as an independent check
# of our benchmark.
#
#   scripts/etcd-benchmark.sh REFERENCE STELE    the directory of `make etcd`, and stele's binary
#
# The servers get the same flags and take turns. The table shows medians. STELE_ROUNDS sets the
# number of rounds (default 3). STELE_ONLY is an extended regular expression that selects scenarios
# by name.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$repository/scripts/servers.sh"
reference=${1:?the directory with etcd, etcdctl and benchmark}
stele=${2:?the binary of stele}
rounds=${STELE_ROUNDS:-3}
only=${STELE_ONLY:-.}
scratch=$(mktemp -d "${TMPDIR:-/var/tmp}/etcd-benchmark.XXXXXX")
use_servers "$scratch" 1
trap 'kill_servers; rm -rf "$scratch"' EXIT

# Each entry is "name|arguments". A leading `tls` argument selects the TLS port.
SCENARIOS=(
    "put 256 B, 1 client|put --total 5000 --val-size 256 --key-size 16 --key-space-size 100000"
    "put 256 B, 64 clients|put --clients 64 --conns 8 --total 100000 --val-size 256 --key-size 16 --key-space-size 100000"
    "put 256 B, 1,000 clients|put --clients 1000 --conns 100 --total 150000 --val-size 256 --key-size 16 --key-space-size 100000"
    "put 256 B over TLS, 256 clients|tls put --clients 256 --conns 32 --total 60000 --val-size 256 --key-size 16 --key-space-size 100000"
    "put 16 KB, 64 clients|put --clients 64 --conns 8 --total 20000 --val-size 16384 --key-size 16 --key-space-size 2000"
    "put 100 KB, 32 clients|put --clients 32 --conns 8 --total 5000 --val-size 102400 --key-size 16 --key-space-size 500"
    "transaction with a put, 1,000 clients|txn-put --clients 1000 --conns 100 --total 150000 --val-size 256 --key-size 16 --key-space-size 100000"
    "linearizable get, 1,000 clients|range foo --clients 1000 --conns 100 --total 300000"
    "serializable get, 1,000 clients|range foo --consistency s --clients 1000 --conns 100 --total 300000"
    "keep-alive of a lease, 64 clients|lease-keepalive --clients 64 --conns 8 --total 200000"
)

declare -A numbers=([etcd]=0 [stele]=1) rate p99

tls_url() { echo "https://127.0.0.1:$(spare_port "$1")"; }

# start NAME BINARY
start() {
    local number=${numbers[$1]}
    start_server "$number" "$2" --auto-tls --quota-backend-bytes 17179869184 \
        --listen-client-urls "$(client_url "$number"),$(tls_url "$number")"
    "$reference/etcdctl" --endpoints "$(client_url "$number")" put foo bar >/dev/null
}

# run NAME ARGUMENTS: prints operations per second, and the 99th percentile latency in milliseconds.
run() {
    local number=${numbers[$1]} endpoint
    endpoint=$(client_url "$number")
    shift
    if [[ $1 == tls ]]; then
        endpoint=$(tls_url "$number")
        set -- "${@:2}" --cacert "$scratch/data$number/fixtures/client/cert.pem"
    fi
    # Without a timeout, the tool would wait forever for an unreachable server.
    timeout 300 "$reference/benchmark" --endpoints "$endpoint" "$@" >"$scratch/output" 2>&1 || {
        tail -n 20 "$scratch/output" >&2
        exit 1
    }
    awk '/Requests\/sec:/ { rate = $2 } / 99% in / { p99 = $3 * 1000 }
        END { if (!rate) exit 1; printf "%.0f %.1f\n", rate, p99 }' "$scratch/output"
}

median() { sort -n | awk '{ line[NR] = $1 } END { print line[int((NR + 1) / 2)] }'; }

start etcd "$reference/etcd"
start stele "$stele"
printf '%-38s  %16s  %16s  %s\n' '' etcd stele ratio
for scenario in "${SCENARIOS[@]}"; do
    name=${scenario%%|*}
    [[ $name =~ $only ]] || continue
    read -ra arguments <<<"${scenario#*|}"
    rm -f "$scratch"/*.figures
    for ((round = 0; round < rounds; round++)); do
        for server in etcd stele; do
            run "$server" "${arguments[@]}" >>"$scratch/$server.figures"
        done
    done
    for server in etcd stele; do
        rate[$server]=$(cut -d' ' -f1 "$scratch/$server.figures" | median)
        p99[$server]=$(cut -d' ' -f2 "$scratch/$server.figures" | median)
    done
    awk -v name="$name" -v a="${rate[etcd]}" -v b="${rate[stele]}" -v p="${p99[etcd]}" -v q="${p99[stele]}" \
        'BEGIN { printf "%-38s  %6d/s %5.1f ms  %6d/s %5.1f ms  %.2f\n", name, a, p, b, q, b / a }'
done
