#!/usr/bin/env bash
# install-mkfs.sh FILE_SYSTEM: installs the program that formats the disks of the tests, and
# checks that they can be mounted.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"

if ((EUID != 0)) || [[ ! -w /dev/loop-control ]]; then
    echo "Mounting $1 needs root and /dev/loop-control. Run this as root, on a host or in a" \
        "privileged container." >&2
    exit 1
fi
case $1 in
ext4) package=e2fsprogs ;;
xfs) package=xfsprogs ;;
btrfs) package=btrfs-progs ;;
*)
    echo "The file system $1 is not supported. Choose ext4, xfs or btrfs." >&2
    exit 1
    ;;
esac
command -v "mkfs.$1" >/dev/null || install_packages "$package"
