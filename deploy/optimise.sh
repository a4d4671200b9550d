#!/usr/bin/env bash
# Builds the release binaries into target/dist with profile-guided optimization (PGO): an instrumented build collects a
# profile under the benchmark workloads, and a second build is optimized with that profile.
#
#   deploy/optimise.sh
#   deploy/optimise.sh --check     only checks the prerequisites
#
# Needs Linux, and an llvm-profdata that matches the compiler's LLVM: `rustup component add llvm-tools`, or one on the PATH.
set -euo pipefail

if [[ $(uname -s) != Linux ]]; then
    printf 'optimise: the benchmark workloads need Linux\n' >&2
    exit 1
fi

cd "$(dirname "$0")/.."
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
readonly TARGET INSTRUMENTED=$TARGET/counting
readonly PROFILES=$INSTRUMENTED/counts

PATH=$(rustc --print target-libdir)/../bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
if [[ $(llvm-profdata --version 2>&1) != *"version $llvm."* ]]; then
    printf 'optimise: llvm-profdata for LLVM %s not found; run: rustup component add llvm-tools\n' "$llvm" >&2
    exit 1
fi
[[ ${1:-} != --check ]] || exit 0

# build DIR FLAG: both builds must use the same packages and features, or the profile does not match.
build() {
    RUSTFLAGS="--cfg tokio_unstable ${RUSTFLAGS:-} $2" cargo build --locked --profile dist --target-dir "$1" \
        -p conuredb -p conure-bench --features conure-bench/bench-peers
}

bench() { "$INSTRUMENTED/dist/conure-bench" "$@" --rounds 1 >/dev/null; }
cluster() { bench cluster --keys 20000 --seconds 2 "$@"; }

# Code that no workload reaches is optimized for size, so this covers every kind of workload.
collect_profiles() {
    local op
    for op in put get; do
        cluster --op "$op" --vs tls
        cluster --op "$op" --vs users
        cluster --op "$op" --via grpc --clients 128
        cluster --op "$op" --via grpc --spread all
    done
    cluster --op put --vs kvs
    cluster --op put --clients 1
    cluster --op mixed --vs users --spread all
    cluster --op get-stale
    cluster --op get-stale --via grpc
    cluster --op scan
    cluster --op txn --clients 16
    bench kubernetes --objects 5000 --seconds 2
    bench beside --keys 50000 --watchers 100 --seconds 1
    bench bulk --keys 200000
    bench storage --keys 50000
    bench storage --keys 2000 --value-bytes 16384 --read-whole --works get_1t,scan100_1t,load_random
}

build "$INSTRUMENTED" "-Cprofile-generate=$PROFILES"
# Discard the profiles that build scripts wrote.
rm -rf "$PROFILES" "$INSTRUMENTED"/*.profdata
collect_profiles
# Cargo rebuilds when the profile's file name changes, but not when its contents do.
merged=$INSTRUMENTED/$EPOCHSECONDS.profdata
llvm-profdata merge --output "$merged" "$PROFILES"
build "$TARGET" "-Cprofile-use=$merged"
