#!/bin/sh
# Run a libvirtd that keeps its files in the current folder. This must be the first process of new namespaces.
# All machines and networks end when stdin closes. With KEEP_VMS, they end when the file `pid` is removed.
set -eu
[ $$ = 1 ]
mount -t tmpfs run /run
mount -t sysfs sys /sys
for parent in /etc /var/lib /var/log /var/cache; do
    mkdir -p ".$parent"
    mount --bind ".$parent" "$parent/libvirt"
done
mkdir -p /var/lib/libvirt/images
ip link set lo up
printf '%s\n' 'auth_unix_ro = "none"' 'auth_unix_rw = "none"' 'unix_sock_rw_perms = "0700"' >/etc/libvirt/libvirtd.conf
cat >/etc/libvirt/qemu.conf <<'END'
user = "root"
group = "root"
security_driver = "none"
remember_owner = 0
stdio_handler = "file"
cgroup_controllers = []
namespaces = []
END
libvirtd --daemon
echo ready
[ -n "${KEEP_VMS:-}" ] || { cat; exit; }
while sleep 5 && [ -e pid ]; do :; done
