#!/usr/bin/env bash
# Tests the build with the RocksDB engine: lints, the state machine's tests, and real nodes that are killed, backed up
# and recovered, including nodes in metaStore mode.
#
#   tests/cluster/rocksdb.sh          with Debian's library
#   tests/cluster/rocksdb.sh --lints  only the lints
#
# ROCKSDB_LIB_DIR and ROCKSDB_INCLUDE_DIR select another RocksDB installation.
set -euo pipefail

cd "$(dirname "$0")/../.."
if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    if [[ ! -d /usr/include/rocksdb ]]; then
        printf 'RocksDB is missing: install the Debian packages librocksdb-dev and libclang-dev, or run .ci/setup full\n' >&2
        exit 1
    fi
    ROCKSDB_LIB_DIR=/usr/lib/$(uname -m)-linux-gnu
    export ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR=/usr/include
fi

cargo clippy --locked --features rocksdb --all-targets -- -D warnings
if [[ ${1:-} == --lints ]]; then
    exit
fi
cargo test --locked --features rocksdb,slow-tests --lib -- storage::kv storage::backup storage::rocks
cargo test --locked --features rocksdb,slow-tests --test integration -- cluster::{metastore,backup,recover}:: kill_of_all_nodes
