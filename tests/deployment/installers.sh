#!/usr/bin/env bash
# Runs ConureDB in place of etcd: under kubeadm with a real API server, under Prometheus, and through the migration
# runbook of docs/guides/migrating-from-etcd.md with a real etcd.
#
#   tests/deployment/installers.sh DIR [ARGUMENT…]     DIR contains conure-db. Arguments go to pytest, such as `-k kubeadm`.
#
# Needs root for namespaces, Python 3.15, Go, iproute2, curl and etcdctl. Uses kubeadm, kube-apiserver and prometheus on
# the PATH if all are there, and otherwise installs them from conda-forge, which needs `micromamba`.
set -euo pipefail

programs=$(cd "$1" && pwd)
shift
cd "$(dirname "$0")/installers"
readonly TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/installers
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-installers.XXXXXX")
readonly WORK
trap 'rm -rf "$WORK"' EXIT

PATH=$WORK/python/bin:$programs:$PATH:$TOOLS/bin
if ! hash kubeadm kube-apiserver prometheus 2>/dev/null; then
    micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$TOOLS" kubernetes-server=1.34 prometheus
fi
python3 -m venv "$WORK/python"
pip install --quiet --disable-pip-version-check --requirement ../charts/requirements.txt
ln -s "$programs/conure-db" "$WORK/python/bin/etcd"
reference=$(../../conformance/etcd.sh)

# The tests use etcd's well-known ports in their own network. Every process in it is killed when pytest exits.
env -i PATH="$PATH:$reference" REAL_ETCD="$reference/etcd" ETCDCTL_API=3 HOME="$WORK" PYTHONDONTWRITEBYTECODE=1 \
    unshare --mount --net --pid --fork --kill-child --mount-proc \
    pytest -p no:cacheprovider --basetemp="$WORK/tests" --quiet "$@"
