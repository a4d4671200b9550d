#!/usr/bin/env bash
# Boots a small guest under QEMU, whose kernel has cgroup v2 and so charges socket buffers to the memory limit. A node with 256 MiB
# runs in it, and clients on the host load it (guest/load.py). Fails if the kernel kills the node.
#
#   tests/deployment/guest.sh [DIR]      DIR contains conure-db (default target/release)
#   tests/deployment/guest.sh --check    only says why the test cannot run here
#
# Needs root, Debian on x86-64, QEMU, a static BusyBox, cpio, mkfs.ext4 and iproute2. Debian's kernel is downloaded into
# ~/.cache/conuredb/guest, and not installed. The guest's only link ends in a network namespace of this script. Exits with 77 if it
# cannot run here.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly KERNEL=${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/guest
readonly MODULES=(virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk failover net_failover virtio_net)

skip() {
    printf '%s\n' "$*" >&2
    exit 77
}

check_host() {
    local program
    [[ $(uname -m) == x86_64 ]] || skip 'the guest runs the binaries of an x86-64 host'
    for program in qemu-system-x86_64 busybox cpio mkfs.ext4 ip apt-get python3; do
        command -v "$program" >/dev/null || skip "$program is not installed"
    done
    unshare --net ip tuntap add probe mode tap 2>/dev/null || skip 'a network namespace with a tap device cannot be created (that needs root)'
}

download_kernel() {
    [[ ! -d $KERNEL ]] || return 0
    local package
    package=$(apt-cache depends linux-image-cloud-amd64 | awk '$1 == "Depends:" && $2 ~ /^linux-image/ { print $2 }')
    (cd "$WORK" && apt-get download -qq -o APT::Sandbox::User=root "$package")
    dpkg --extract "$WORK/$package"_*.deb "$WORK/kernel"
    mkdir -p "$(dirname "$KERNEL")"
    mv "$WORK/kernel" "$KERNEL"
}

# The node and its libraries are on the disk, so that their pages count in its cgroup as they do in a container.
build_images() {
    local initial=$WORK/initial disk=$WORK/disk index=10 module library
    mkdir -p "$initial"/{bin,modules} "$disk/lib64"
    cp "$(command -v busybox)" "$initial/bin/"
    cp tests/deployment/guest/init.sh "$initial/init"
    for module in "${MODULES[@]}"; do
        # A kernel may have a module built in.
        find "$KERNEL" -name "$module.ko*" -exec cp {} "$initial/modules/$((index++))" \;
    done
    (cd "$initial" && find . | cpio --quiet --create --format newc) >"$WORK/initial.cpio"
    cp "$1/conure-db" "$disk/"
    for library in $(ldd "$1/conure-db" | grep --only-matching '/[^ ]*'); do
        cp --dereference "$library" "$disk/lib64/"
    done
    mkfs.ext4 -q -d "$disk" "$WORK/disk.img" 4G >/dev/null
}

if [[ -z ${GUEST_HAS_NAMESPACE:-} ]]; then
    check_host
    [[ ${1:-} != --check ]] || exit 0
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    download_kernel
    build_images "${1:-target/release}"
    GUEST_HAS_NAMESPACE=1 WORK=$WORK unshare --net --pid --fork --kill-child "$0"
    exit
fi

ip tuntap add guest mode tap
ip address add 192.0.2.1/24 dev guest
ip link set guest up
qemu-system-x86_64 -cpu max -m 1024 -smp 2 -nodefaults -display none -no-reboot -serial "file:$WORK/console" \
    -kernel "$KERNEL"/boot/vmlinuz-* -initrd "$WORK/initial.cpio" -append 'console=ttyS0 quiet panic=-1' \
    -drive "file=$WORK/disk.img,format=raw,if=virtio,cache=unsafe" \
    -netdev tap,id=link,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=link,romfile= &
python3 tests/deployment/guest/load.py 192.0.2.2 &
load=$! ended=''
# The guest ends first only if its node has exited.
if ! wait -n -p ended || [[ $ended != "$load" ]]; then
    tail -n 20 "$WORK/console"
    exit 1
fi
