#!/usr/bin/env bash
# free-ports.sh COUNT: finds COUNT consecutive free ports and prints the first.
#
# The ports are below the kernel's ephemeral range (from 32768) and above the range of the Rust
# tests (tests/support/ports.rs).
set -euo pipefail
count=$1

is_free() { ! (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

for _ in {1..50}; do
    first=$((30000 + RANDOM % 2700))
    for ((port = first; port < first + count; port++)); do
        is_free "$port" || continue 2
    done
    echo "$first"
    exit
done
echo "free-ports.sh: found no $count free ports in a row" >&2
exit 1
