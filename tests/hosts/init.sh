#!/bin/busybox sh
# The first process of the virtual machine: mounts the file systems, runs the suite and powers off.
# shellcheck shell=dash
set -eu
/bin/busybox --install -s /bin
trap 'poweroff -f' EXIT

while read -r module; do insmod "/modules/$module"; done </modules/order
ip link set lo up

mount -t devtmpfs dev /dev
mount -t ext4 -o noinit_itable /dev/vda /root
mount -t 9p -o ro,trans=virtio,cache=loose,msize=262144 usr /root/usr
mount -t devtmpfs dev /root/dev
mount -t proc proc /root/proc
mount -t sysfs sys /root/sys
mount -t cgroup2 cgroup /root/sys/fs/cgroup
echo '+cpu +memory +pids' >/root/sys/fs/cgroup/cgroup.subtree_control

chroot /root /usr/bin/python3 -B /suite/main.py virtual /suite
