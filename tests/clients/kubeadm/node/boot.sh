#!/bin/bash
# Turns a folder into the root of a node, and runs its `init`. nodes.py starts it in new namespaces.
#
#   boot.sh WORK NAME
#
# The host's /usr, /sys and kernel settings are read-only there, so a kubelet cannot change the host.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
work=$1 name=$2
# The kubelet requires these values, and reads them from files that cover the real ones.
declare -A KERNEL_SETTINGS=(
    [kernel/keys/root_maxbytes]=25000000
    [kernel/keys/root_maxkeys]=1000000
    [kernel/panic]=10
    [kernel/panic_on_oops]=1
    [vm/overcommit_memory]=1
    [vm/panic_on_oom]=0
)

# pivot_root needs a mount point.
mount --bind "$work/$name" "$work/$name"
cd "$work/$name"
mkdir -p dev etc/containerd host opt/{bin,kubernetes} proc root run shared sys tmp usr var/{lib,log}
ln -s usr/{bin,lib,lib64,sbin} .
ln -s /run var/run

hostname "$name"
echo "127.0.0.1 localhost $name" >etc/hosts
echo 'nameserver 127.0.0.1' >etc/resolv.conf
echo 'root:x:0:0::/root:/bin/bash' >etc/passwd
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
cp -a /etc/alternatives etc
cp "$here/containerd.toml" etc/containerd/config.toml
cp "$here"/{init,systemctl} opt/bin
ln -s /shared/stele opt/bin

mount --bind --read-only /usr usr
mount --bind --read-only "$work/.." opt/kubernetes
mount --bind "$work/shared" shared
# The kubelet creates a folder for plugins in /usr/libexec.
for folder in dev run usr/libexec; do mount -t tmpfs tmpfs $folder; done
cp -a /dev/{fd,full,null,random,stderr,stdin,stdout,tty,urandom,zero} dev
mkdir dev/shm
ln -s null dev/kmsg
mount -t sysfs --read-only sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup

mount -t proc proc proc
mount --bind --read-only proc/sys proc/sys
# The network's settings belong to the node's namespace.
mount --bind /proc/sys/net proc/sys/net
echo 1 >proc/sys/net/ipv4/ip_forward
for setting in "${!KERNEL_SETTINGS[@]}"; do
    cover=$(mktemp -p run)
    echo "${KERNEL_SETTINGS[$setting]}" >"$cover"
    mount --bind "$cover" "proc/sys/$setting"
done

pivot_root . host
umount --lazy /host
mount --make-rshared /
exec /opt/bin/init
