#!/usr/bin/env bash
# Tests the Helm charts: the manifests that they render, and clusters that are installed, scaled, updated and subjected to
# faults on real kubelets. Also runs `kubeadm init` with ConureDB as its etcd. See tests/deployment/charts/kube/__init__.py.
#
#   tests/deployment/charts.sh [DIR]                all tests. DIR contains conure-db and conuresh (default target/release)
#   tests/deployment/charts.sh DIR COMMAND…         a command in the cluster, such as `bash` or `pytest restores.py`
#   tests/deployment/charts.sh --check              only says why the tests cannot run here
#
# Needs root, Debian, cgroup v1, Python 3.15, iproute2, openssl and micromamba. Kubernetes, Helm, the container runtime and the
# images' root file system are downloaded into ~/.cache/conuredb/charts; nothing is installed. Exits with 77 if it cannot run here.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly HIERARCHIES=(cpu cpuacct cpuset memory devices freezer blkio pids systemd unified)
readonly DEBIAN_PACKAGES=(containerd runc containernetworking-plugins catatonit debootstrap nftables libnftables1 libnftnl11 libjansson4)
export CHARTS_PROGRAMS CHARTS_TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/charts CHARTS_CGROUPS='' PYTHONDONTWRITEBYTECODE=1

skip() {
    printf '%s\n' "$*" >&2
    exit 77
}

check_host() {
    local program
    for program in micromamba apt-get ip openssl python3; do
        command -v "$program" >/dev/null || skip "$program is not installed"
    done
    unshare --cgroup --mount --net --pid --fork true 2>/dev/null || skip 'namespaces cannot be created (they need root)'
    [[ -w /sys/fs/cgroup/memory/cgroup.procs ]] || skip 'the kubelets need cgroup v1, in which they get a subtree without a change to the host'
    unshare --net test -e /proc/sys/net/bridge || skip 'Services need the kernel module br_netfilter'
}

conda() {
    [[ -d $CHARTS_TOOLS/$1/bin ]] ||
        micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$CHARTS_TOOLS/$1" "${@:2}" >/dev/null
}

download_tools() {
    conda kubernetes kubernetes-{server,node,client}=1.34 kubernetes-helm=4.2
    conda servers coredns rclone
    conda oldest-helm kubernetes-helm=3.19
    [[ ! -f $CHARTS_TOOLS/debian.tar ]] || return 0
    local package
    (cd "$CHARTS_WORK" && apt-get download -qq -o APT::Sandbox::User=root "${DEBIAN_PACKAGES[@]}")
    for package in "$CHARTS_WORK"/*.deb; do
        dpkg --extract "$package" "$CHARTS_TOOLS/debian"
    done
    DEBOOTSTRAP_DIR=$CHARTS_TOOLS/debian/usr/share/debootstrap unshare --mount "$CHARTS_TOOLS/debian/usr/sbin/debootstrap" \
        --variant=minbase --include=ca-certificates,nftables bookworm "$CHARTS_WORK/root" >/dev/null
    tar -C "$CHARTS_WORK/root" --exclude=./var/{cache/apt,lib/apt/lists} --exclude=./usr/share/{doc,locale} -cf "$CHARTS_TOOLS/partial.tar" .
    mv "$CHARTS_TOOLS/partial.tar" "$CHARTS_TOOLS/debian.tar"
}

# The machines get children of this process's cgroups, whose limits thus keep applying.
create_cgroups() {
    local hierarchy controller parent
    for hierarchy in "${HIERARCHIES[@]}"; do
        [[ -d /sys/fs/cgroup/$hierarchy ]] || continue
        controller=${hierarchy/systemd/name=systemd}
        parent=/sys/fs/cgroup/$hierarchy$(awk -F: -v key="${controller/unified/}" '$2 == key { print $3 }' /proc/self/cgroup)
        mkdir "$parent/conuredb-charts-$$"
        CHARTS_CGROUPS+=" $parent/conuredb-charts-$$"
        [[ $hierarchy != cpuset ]] || cp "$parent"/cpuset.{cpus,mems} "$parent/conuredb-charts-$$"
    done
}

clean_up() {
    local cgroup
    for cgroup in $CHARTS_CGROUPS; do
        # A cgroup is busy until its last process has exited.
        for _ in {1..50}; do
            find "$cgroup" -depth -type d -exec rmdir {} + 2>/dev/null && break
            sleep 0.2
        done
    done
    rm -rf "$CHARTS_WORK"
}

# Every process, mount and link in these namespaces ends with the command.
isolated() { unshare --mount --net --pid --fork --kill-child --mount-proc catatonit -- "$@"; }

check_host
[[ ${1:-} != --check ]] || exit 0
CHARTS_PROGRAMS=$(cd "${1:-${CARGO_TARGET_DIR:-target}/release}" && pwd)
shift || true
CHARTS_WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-charts.XXXXXX")
trap clean_up EXIT
download_tools
create_cgroups
cd tests/deployment/charts
python3 -m venv "$CHARTS_WORK/python"
"$CHARTS_WORK/python/bin/pip" install --quiet --disable-pip-version-check --requirement requirements.txt
PATH=$CHARTS_WORK/python/bin:$CHARTS_PROGRAMS:$CHARTS_TOOLS/kubernetes/bin:$CHARTS_TOOLS/debian/usr/bin:$CHARTS_TOOLS/debian/usr/sbin:$PATH:$CHARTS_TOOLS/servers/bin
LD_LIBRARY_PATH=$(echo "$CHARTS_TOOLS"/debian/usr/lib/*-linux-gnu)
export CHARTS_WORK LD_LIBRARY_PATH HOME=$CHARTS_WORK KUBECONFIG=$CHARTS_WORK/kubeconfig
export PYTEST_ADDOPTS="-p no:cacheprovider --quiet --basetemp=$CHARTS_WORK/tests"
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY XDG_CACHE_HOME

if (($#)); then
    isolated python -m kube "$@"
    exit
fi
status=0
pytest templates.py || status=1
PATH=$CHARTS_TOOLS/oldest-helm/bin:$PATH pytest templates.py || status=1
isolated pytest kubeadm.py || status=1
# Most scenarios wait for Kubernetes, so several run at a time. Those that take machines away run last, and alone.
# shellcheck disable=SC2016 # the inner shell expands it
isolated python -m kube bash -c 'pytest --numprocesses=3 security.py traffic.py scenarios.py restores.py; first=$?; pytest machines.py && exit $first' || status=1
((status == 0))
