#!/usr/bin/env bash
# Installs libfuse's headers if they are missing, and checks that FUSE can be used. The disks of
# `make conditions` and `make power-loss` are FUSE file systems.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"

[[ -e /usr/include/fuse3/fuse.h ]] || install_packages libfuse3-dev
if [[ ! -r /dev/fuse || ! -w /dev/fuse ]]; then
    echo "The test's disks need read and write access to /dev/fuse. Load the module (modprobe fuse)," \
        "or give the container the device (--device /dev/fuse)." >&2
    exit 1
fi
