#!/usr/bin/env bash
# The command of STELE_RESTART: restarts the server that run.sh has started in the given folder.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/servers.sh"
servers=${1:?the folder of the server}
restart_server 0
