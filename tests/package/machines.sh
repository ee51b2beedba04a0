# shellcheck shell=bash
# The machines of production.sh: containers with systemd, inside the system that debian.sh boots. That
# system has no other network, and acts as the administrator's computer. Machine N has 10.0.0.N.

# home MACHINE: prints the folder in which `on` runs its commands.
home() { echo "/var/lib/machines/m$1/home/admin"; }

# as_admin MACHINE COMMAND: runs the command as an ordinary user. The limit ends a page's endless `until`.
as_admin() { timeout "$PATIENCE_SECONDS" ssh "10.0.0.$1" "$2"; }

# on MACHINE COMMANDS: runs the commands in a root shell, and fails if one of them does.
on() { printf 'set -eo pipefail\n{\n%s\n} </dev/null\n' "$2" | as_admin "$1" 'sudo -s'; }

# boot_machines MACHINE...: returns when each has the package.
boot_machines() {
    local template=/var/lib/machines/template machine
    ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
    echo "10.0.0.* $(<$template/etc/ssh/ssh_host_ed25519_key.pub)" >~/.ssh/known_hosts
    echo 'User admin' >~/.ssh/config
    chroot $template useradd --create-home --shell /bin/bash admin
    install -D -m 644 ~/.ssh/id_ed25519.pub $template/home/admin/.ssh/authorized_keys
    echo 'admin ALL=NOPASSWD: ALL' >$template/etc/sudoers.d/admin
    systemctl --quiet --root $template disable etcd
    chroot $template dpkg --install /root/stele.deb >/dev/null

    ip link add switch up type bridge
    ip address add 10.0.0.100/24 dev switch
    for machine; do
        ip netns add "m$machine"
        ip link add "m$machine" up master switch type veth peer name eth0 netns "m$machine"
        ip -n "m$machine" address add "10.0.0.$machine/24" dev eth0
        ip -n "m$machine" link set eth0 up
        ip -n "m$machine" link set lo up
        cp -a $template "/var/lib/machines/m$machine"
        echo localhost >"/var/lib/machines/m$machine/etc/hostname"
        systemd-run --quiet --unit "m$machine" --property Delegate=yes --property KillMode=mixed \
            systemd-nspawn --directory "/var/lib/machines/m$machine" --network-namespace-path "/run/netns/m$machine" \
            --register=no --keep-unit --boot
    done
    for machine; do until_ok on "$machine" true; done
}
