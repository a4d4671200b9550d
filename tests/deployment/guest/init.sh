#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the guest: starts a node in a cgroup of 256 MiB, and serves that cgroup's files on port 80.
set -e
/bin/busybox --install -s /bin
mkdir -p /dev /disk
mount -t devtmpfs none /dev
for module in /modules/*; do insmod "$module"; done
mount -t ext4 /dev/vda /disk
mkdir -p /disk/dev /disk/proc /disk/sys/fs/cgroup
mount -t devtmpfs none /disk/dev
mount -t proc none /disk/proc
mount -t cgroup2 none /disk/sys/fs/cgroup
ip link set lo up
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up

group=/disk/sys/fs/cgroup/node
echo +memory >/disk/sys/fs/cgroup/cgroup.subtree_control
mkdir "$group"
echo 256M >"$group/memory.max"
# The files of a cgroup have no size, so a script sends them.
mkdir -p /www/cgi-bin
printf '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n"\ncat %s/memory.events %s/memory.stat\n' "$group" "$group" >/www/cgi-bin/memory
chmod +x /www/cgi-bin/memory
httpd -h /www

ulimit -n 20000
# Emulation makes everything about twenty times slower.
LD_LIBRARY_PATH=/lib64 CONURE_OPEN=true sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$group" chroot /disk /conure-db --node-id node1 --data-dir /data \
    --http-addr 192.0.2.2:8081 --set timeouts.write=60s --set timeouts.request=120s || true
poweroff -f
