#!/usr/bin/env bash
# Builds the programs that a release ships, into target/dist. The compiler is told which code is hot (profile-guided optimisation):
# a first build counts its branches under the benchmark's loads, and a second one is laid out by the counts.
#
#   deploy/optimise.sh
#
# Needs the llvm-profdata of the compiler's LLVM: `rustup component add llvm-tools`, or one on the PATH.
set -euo pipefail

cd "$(dirname "$0")/.."
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
readonly TARGET COUNTING=$TARGET/counting
readonly COUNTS=$COUNTING/counts

PATH=$(rustc --print target-libdir)/../bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
if [[ $(llvm-profdata --version 2>&1) != *"version $llvm."* ]]; then
    printf 'optimise: there is no llvm-profdata of LLVM %s: rustup component add llvm-tools\n' "$llvm" >&2
    exit 1
fi

# build FOLDER FLAG: counts fit the same packages with the same features, and no others.
build() {
    RUSTFLAGS="--cfg tokio_unstable ${RUSTFLAGS:-} $2" cargo build --locked --profile dist --target-dir "$1" \
        -p conuredb -p conure-bench --features conure-bench/bench-peers
}

bench() { "$COUNTING/dist/conure-bench" "$@" --rounds 1 >/dev/null; }
cluster() { bench cluster --keys 20000 --seconds 2 "$@"; }

# Code that no load reaches is compiled for size, so each kind of work is here.
count() {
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

build "$COUNTING" "-Cprofile-generate=$COUNTS"
# Build scripts have counted, too.
rm -rf "$COUNTS" "$COUNTING"/*.profdata
count
# Cargo compiles anew when the name changes, and not when the contents do.
merged=$COUNTING/$EPOCHSECONDS.profdata
llvm-profdata merge --output "$merged" "$COUNTS"
build "$TARGET" "-Cprofile-use=$merged"
