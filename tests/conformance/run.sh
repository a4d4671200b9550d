#!/usr/bin/env bash
# Tests ConureDB with etcd's Go client, Kubernetes' storage tests and a real API server. See docs/TESTING.md.
#
#   run.sh short BINDIR [FLAG...]       the scenarios, the storage tests and a fault run, small and with a fixed seed
#   run.sh full BINDIR [FLAG...]        the same in full size, with a random seed, and against etcd as a reference
#   run.sh apiserver BINDIR [FLAG...]   restarts kube-apiserver with 300 Secrets of 1 MB; use a release build
#   run.sh upstream BINDIR [FLAG...]    etcd's own suites and linearizability validator; use a release build
#   run.sh applications BINDIR [FLAG...]  Vault, CoreDNS and Traefik from the PATH, through a leader kill
#   run.sh capacity BINDIR [FLAG...]    measures a large fleet of clients and the space of values; use a release build
#   run.sh lint                         gofmt and go vet
#
# BINDIR holds conure-db. The flags are passed to `go test`, such as `-v -run TestMutex`.
set -euo pipefail

readonly KUBERNETES=kubernetes-server=1.34

fail() {
    echo "$*" >&2
    exit 1
}

usage() {
    echo "usage: $0 short|full|apiserver|upstream|applications|capacity BINDIR [GO TEST FLAG...], or $0 lint" >&2
    exit 2
}

lint() {
    local unformatted
    unformatted=$(gofmt -l .)
    [[ -z $unformatted ]] || fail "Not formatted: $unformatted. Run gofmt -w tests/conformance."
    go vet ./...
}

# Prints the path of kube-apiserver: the one on the PATH, or else conda-forge's.
kube_apiserver() {
    command -v kube-apiserver && return
    local prefix=$CACHE/${KUBERNETES/=/-}
    if [[ ! -x $prefix/bin/kube-apiserver ]]; then
        command -v micromamba >/dev/null || fail "kube-apiserver is missing. Put it on the PATH, or install micromamba."
        micromamba create --yes --quiet --override-channels --channel conda-forge --prefix "$prefix" "$KUBERNETES" >&2 ||
            fail "micromamba could not install $KUBERNETES. Put kube-apiserver on the PATH."
    fi
    echo "$prefix/bin/kube-apiserver"
}

mode=${1:-}
case $mode in
    lint) (($# == 1)) || usage ;;
    short | full | apiserver | upstream | applications | capacity)
        (($# >= 2)) || usage
        [[ -x $2/conure-db ]] || fail "$2/conure-db is missing. Build it with cargo build, and pass its directory as BINDIR."
        CONFORMANCE_CONURE_DB=$(cd "$2" && pwd)/conure-db
        shift 2
        ;;
    *) usage ;;
esac

cd "$(dirname "$0")"
# shellcheck source=tests/conformance/env.sh
. ./env.sh

if [[ $mode == lint ]]; then
    lint
    exit
fi

if [[ $mode == short ]]; then
    export CONFORMANCE_SYSTEM=${CONFORMANCE_SYSTEM:-conuredb} CONFORMANCE_SEED=${CONFORMANCE_SEED:-1}
fi
if [[ ${CONFORMANCE_SYSTEM:-} != conuredb ]]; then
    CONFORMANCE_ETCD=$(./etcd.sh)/etcd
fi
export CONFORMANCE_CONURE_DB CONFORMANCE_ETCD

# The tests mostly wait for servers, so more of them run at once than there are cores.
flags=(-count=1 -vet=off -timeout=30m -parallel=4)
packages=(./internal/... ./scenarios ./kubernetes ./faults)
case $mode in
    short) flags+=(-short) ;;
    apiserver)
        CONFORMANCE_KUBE_APISERVER=$(kube_apiserver)
        export CONFORMANCE_KUBE_APISERVER
        flags+=(-v)
        packages=(./apiserver)
        ;;
    upstream | applications | capacity)
        flags+=(-v)
        packages=("./$mode")
        ;;
esac
exec go test "${flags[@]}" "${packages[@]}" "$@"
