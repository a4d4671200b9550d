#!/usr/bin/env bash
# Builds the etcd release that go.mod names, unless it is up to date, and prints the folder that holds `etcd`,
# `etcdctl` and `etcdutl`.
#
#   export PATH=$(tests/conformance/etcd.sh):$PATH
set -euo pipefail

cd "$(dirname "$0")"
# shellcheck source=tests/conformance/env.sh
. ./env.sh

readonly MODULE=go.etcd.io/etcd/server/v3
folder=$CACHE/etcd-$(go list -m -f '{{.Version}}' "$MODULE")
go build -o "$folder/etcd" "$MODULE" >&2
go build -o "$folder/etcdutl" go.etcd.io/etcd/etcdutl/v3 >&2
go build -o "$folder/etcdctl" go.etcd.io/etcd/etcdctl/v3 >&2
echo "$folder"
