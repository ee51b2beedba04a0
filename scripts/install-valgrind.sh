#!/usr/bin/env bash
# Installs valgrind if it is missing, with the C library's symbols, which name its copying functions.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"

command -v valgrind >/dev/null || install_packages valgrind libc6-dbg
