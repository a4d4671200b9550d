#!/usr/bin/env bash
# Tests the Helm charts against Kubernetes: the manifests that they render, and clusters that are installed, scaled,
# updated and subjected to faults. tests/deployment/charts/kube/__init__.py explains which components are real and which are
# simulated.
#
#   tests/deployment/charts.sh [DIR] [ARGUMENT…]     DIR contains prebuilt conure-db and conuresh (default target/release).
#                                         Arguments go to pytest, such as `rehearsal.py` or `scenarios.py -k volume`;
#                                         by default all tests run. The checks that need no cluster always run.
#
# Needs root for namespaces, Python 3.11 with packages from PyPI, iproute2 and openssl. Uses the Kubernetes binaries,
# Helm and bubblewrap on the PATH if all are there, and otherwise installs them from conda-forge, which needs
# `micromamba`.
set -euo pipefail

cd "$(dirname "$0")/../.."
CONURE_PROGRAMS=$(cd "${1:-${CARGO_TARGET_DIR:-target}/release}" && pwd)
export CONURE_PROGRAMS
shift || true
readonly NEEDED=(kube-apiserver kube-controller-manager kube-scheduler kubectl helm bwrap)
readonly PACKAGES=(kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.2 bubblewrap)
# The templates are also tested with the oldest supported Helm.
readonly OLDEST_HELM=kubernetes-helm=3.19
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-charts.XXXXXX")
readonly WORK
trap 'rm -rf "$WORK"' EXIT

# `command -v` prints one line for each program that it finds.
installing=
found=$(command -v "${NEEDED[@]}" | wc -l) || true
if ((found < ${#NEEDED[@]})); then
    if ! command -v micromamba >/dev/null; then
        printf 'Install micromamba, or put these on the PATH: %s\n' "${NEEDED[*]}" >&2
        exit 1
    fi
    install_env() { micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$WORK/$1" "${@:2}"; }
    { install_env kube "${PACKAGES[@]}" && install_env oldest "$OLDEST_HELM"; } >"$WORK/installed" 2>&1 &
    installing=$!
fi
python3 -m venv "$WORK/python"
"$WORK/python/bin/pip" install --quiet --disable-pip-version-check --requirement tests/deployment/charts/requirements.txt
if [[ $installing ]] && ! wait "$installing"; then
    cat "$WORK/installed" >&2
    exit 1
fi
PATH=$WORK/python/bin:$WORK/kube/bin:$PATH

cd tests/deployment/charts
(($#)) || set -- rehearsal.py scenarios.py
export PYTHONDONTWRITEBYTECODE=1
{
    pytest -p no:cacheprovider --quiet templates.py
    if [[ -d $WORK/oldest ]]; then
        PATH=$WORK/oldest/bin:$PATH pytest -p no:cacheprovider --quiet templates.py
    fi
} >"$WORK/static-checks.log" 2>&1 &
status=0
# Every process started in these namespaces is killed when pytest exits.
unshare --mount --net --pid --fork --kill-child --mount-proc \
    pytest -p no:cacheprovider --basetemp="$WORK/clusters" --quiet "$@" || status=$?
wait $! || status=$?
cat "$WORK/static-checks.log"
exit "$status"
