#!/usr/bin/env bash
# Checks that the image's own health check passes for a Swarm task that waits for its peers or has an
# alarm, because Swarm would hide or kill it. Scripts stand in for the member, Docker's files and its DNS.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source tests/clients/check.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# stand_in PROGRAM SCRIPT
stand_in() { printf '#!/bin/sh\n%s\n' "$2" >"$scratch/$1" && chmod +x "$scratch/$1"; }
stand_in stele 'echo "the member is unhealthy" && exit 1'
stand_in sed "case \$* in *mountinfo) echo 0123456789ab ;; *) exec $(command -v sed) \"\$@\" ;; esac"
stand_in grep "case \$* in *resolv.conf) ;; *) exec $(command -v grep) \"\$@\" ;; esac"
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
echo "swarm: $passed passed, 0 failed"
