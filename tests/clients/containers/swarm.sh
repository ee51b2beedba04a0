#!/usr/bin/env bash
# Checks that the image's own health check passes for a Swarm task that waits for its peers or has an
# alarm, because Swarm would hide or kill it. It must fail if it cannot tell that it runs in such a task.
# Scripts stand in for the member, Docker's files and its DNS.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# stand_in PROGRAM SCRIPT
stand_in() { printf '#!/bin/sh\n%s\n' "$2" >"$scratch/$1" && chmod +x "$scratch/$1"; }
stand_in stele 'echo "the member is unhealthy" && exit 1'
stand_in sed "case \$* in *mountinfo) echo 0123456789ab ;; *) exec $(command -v sed) \"\$@\" ;; esac"
stand_in grep "case \$3 in /*) exec $(command -v grep) \$1 \"\$2\" $scratch/\${3##*/} ;; esac
exec $(command -v grep) \"\$@\""
echo 'nameserver 127.0.0.11' >"$scratch/resolv.conf"
printf '    lo: 0\n  eth0: 0\n' >"$scratch/dev"
check() { PATH=$scratch:$PATH docker/default-healthcheck; }

stand_in getent 'exit 2'
check >/dev/null
pass "a task whose name is not published yet"

stand_in getent 'echo 10.0.0.2 db.1.0123456789abcdefghijklmno.network'
check >/dev/null
pass "a published task"

stand_in getent 'echo 10.0.0.2 project-db-1.network'
fails_with "under Compose" "is unhealthy" check
pass "any other container is checked strictly"

# 124 is the status of `timeout`. The check starts bash to ask Docker's name server itself.
stand_in getent 'exit 124'
stand_in bash 'exit 0'
check >/dev/null
pass "a task whose name Docker forwards to an unreachable server"

stand_in bash 'exit 124'
fails_with "a silent name server" "is unhealthy" check
pass "the check is strict if Docker's name server is silent"

stand_in getent 'exit 2'
echo 'nameserver 192.0.2.1' >"$scratch/resolv.conf"
fails_with "without Docker's name server" "is unhealthy" check
pass "the check is strict on the networks bridge, host and none"

echo 'nameserver 127.0.0.11' >"$scratch/resolv.conf"
echo '    lo: 0' >"$scratch/dev"
fails_with "without a network" "is unhealthy" check
pass "a container that is cut off is no Swarm task"
echo "swarm: $passed passed, 0 failed"
