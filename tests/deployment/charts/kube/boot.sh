#!/usr/bin/env bash
# Prepares the new namespaces of a machine, and runs its container runtime. The working directory holds the machine's files.
#
#   boot.sh NAME HIERARCHY…
set -euo pipefail

hostname "$1"
shift
# The mounts were made private first, so they are shared only within this machine.
mount --make-rshared /
mkdir -p lib log
mount --bind lib /var/lib
mount --bind log /var/log
mount --bind etc /etc
mount -t tmpfs tmpfs /run

# In the new cgroup namespace, each hierarchy shows only this machine's subtree.
umount --recursive --lazy /sys
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
for hierarchy; do
    mkdir "/sys/fs/cgroup/$hierarchy"
    case $hierarchy in
        unified) mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
        systemd) mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd ;;
        *) mount -t cgroup -o "$hierarchy" cgroup "/sys/fs/cgroup/$hierarchy" ;;
    esac
done

# These settings belong to the host. The kubelet insists on some values, so it gets private files that have them.
for folder in /proc/sys/vm /proc/sys/kernel; do
    mount --bind -o ro "$folder" "$folder"
done
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    file=$(mktemp --tmpdir=/run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done

sysctl --quiet --write net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
exec containerd --config containerd.toml
