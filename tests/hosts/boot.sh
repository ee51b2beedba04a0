#!/usr/bin/env bash
# boot.sh KERNEL_FOLDER SUITE_FOLDER: runs the suite in a virtual machine, and fails if the suite does.
#
# The machine has no network device. Its disk contains the suite, and it reads Python and all
# libraries from this machine's /usr. The CPU is emulated, so /dev/kvm is not needed.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../../scripts/apt.sh"
kernel=$1
suite=$2
PATH=$PATH:/usr/sbin
umask 022
MODULES=(virtio_pci virtio_blk crc32c_generic ext4 9pnet_virtio 9p)
LIMIT_SECONDS=1200

install_tools() {
    local packages=()
    command -v qemu-system-x86_64 >/dev/null || packages+=(qemu-system-x86)
    command -v modprobe >/dev/null || packages+=(kmod)
    command -v mkfs.ext4 >/dev/null || packages+=(e2fsprogs)
    install_packages "${packages[@]}"
    "$here/../../scripts/fetch-kernel.sh" "$kernel"
}

# Prints the files of MODULES, each after those that it depends on.
module_files() {
    local folder version
    folder=$(find "$kernel" -name modules.order -printf %h)
    version=${folder##*/}
    [[ -e $folder/modules.dep ]] || depmod --basedir "${folder%/lib/*}" "$version"
    modprobe --dirname "${folder%/lib/*}" --set-version "$version" --show-depends --all "${MODULES[@]}" |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }'
}

make_initramfs() (
    mkdir -p "$scratch"/initramfs/{bin,dev,modules,root}
    cd "$scratch/initramfs"
    install "$here/init.sh" init
    install /bin/busybox bin
    # ldd fails on a static busybox, which needs no libraries.
    for library in $(ldd bin/busybox | grep -o '/[^ ]*'); do install -D "$library" ".$library"; done
    module_files | while read -r module; do
        cp "$module" modules
        basename "$module" >>modules/order
    done
    find . | busybox cpio -o -H newc >"$scratch/initramfs.cpio"
)

# On tmpfs, a member's files would count against its memory limit.
make_disk() {
    mkdir -p "$scratch"/root/{dev,etc,proc,sys,tmp,usr}
    ln -s usr/{bin,lib,lib64} "$scratch/root"
    echo '127.0.0.1 localhost' >"$scratch/root/etc/hosts"
    cp -r "$suite" "$scratch/root/suite"
    truncate --size 8G "$scratch/disk"
    mkfs.ext4 -q -d "$scratch/root" "$scratch/disk"
}

boot() {
    timeout --foreground --verbose --kill-after 10 $LIMIT_SECONDS \
        qemu-system-x86_64 -nodefaults -nic none -display none -serial stdio -no-reboot \
        -accel tcg -cpu Westmere -m 2G \
        -kernel "$kernel"/boot/vmlinuz-* -initrd "$scratch/initramfs.cpio" \
        -append 'console=ttyS0 loglevel=1 panic=-1 mitigations=off transparent_hugepage=always' \
        -drive "file=$scratch/disk,format=raw,if=virtio,cache=unsafe" \
        -virtfs local,path=/usr,mount_tag=usr,security_model=none,readonly=on,multidevs=remap </dev/null
}

if [[ $(uname -m) != x86_64 ]]; then
    echo "The virtual machine runs this machine's programs on an amd64 kernel. Run it on amd64." >&2
    exit 1
fi
install_tools
kernel=$(realpath "$kernel")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
make_initramfs
make_disk

boot | sed --unbuffered 's/\r$//' | tee "$scratch/console"
if ! grep -qx 'hosts: passed' "$scratch/console"; then
    echo "The suite did not pass in the virtual machine." >&2
    exit 1
fi
