#!/usr/bin/env bash
# The build that keeps the state in RocksDB: its lints, the state machine's tests on it, and real nodes that are killed, backed
# up and recovered, started by the commands of metaStore among others.
#
#   tests/rocksdb.sh          with Debian's library, which it installs when it runs as root and there is none
#   tests/rocksdb.sh --lints  the lints alone
#
# ROCKSDB_LIB_DIR and ROCKSDB_INCLUDE_DIR name another one.
set -euo pipefail

cd "$(dirname "$0")/.."
if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    readonly PACKAGES=(librocksdb-dev libclang-dev)
    if ! dpkg --status "${PACKAGES[@]}" &>/dev/null; then
        if [[ $(id -u) != 0 ]]; then
            printf 'RocksDB is missing: install the Debian packages %s\n' "${PACKAGES[*]}" >&2
            exit 1
        fi
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --yes --no-install-recommends "${PACKAGES[@]}" >/dev/null
    fi
    ROCKSDB_LIB_DIR=/usr/lib/$(uname -m)-linux-gnu
    export ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR=/usr/include
fi

cargo clippy --locked --features rocksdb --all-targets -- -D warnings
if [[ ${1:-} == --lints ]]; then
    exit
fi
cargo test --locked --features rocksdb --lib -- storage::kv storage::backup storage::rocks
cargo test --locked --features rocksdb --test cluster -- metastore:: backup:: recover:: kill_of_all_nodes
