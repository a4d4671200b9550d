# shellcheck shell=bash
# Go settings shared by etcd.sh and run.sh, so that both use the same entries of the build cache.

if ! command -v go >/dev/null; then
    echo "The conformance tests need Go 1.27 or later on the PATH. Install it from https://go.dev/dl." >&2
    exit 1
fi

# Debug information and the optimisation of Kubernetes' generated code only lengthen a cold build.
export CGO_ENABLED=0
export GOFLAGS="-buildvcs=false -ldflags=-s -gcflags=all=-dwarf=false '-gcflags=k8s.io/...=-dwarf=false -N -l'"

# Programs that are built or downloaded once.
# shellcheck disable=SC2034
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/conformance
