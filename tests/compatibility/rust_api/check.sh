#!/usr/bin/env bash
# Checks with cargo-semver-checks that programs written for a release of conure-client still compile. That covers its visible
# items, including those that it re-exports from conure-types.
#
#   tests/compatibility/rust_api/check.sh 0.8.0
set -euo pipefail

cd "$(dirname "$0")/../../.."
# shellcheck source=tests/compatibility/releases.sh
. tests/compatibility/releases.sh
readonly RELEASE=${1:?pass a version, such as 0.8.0} HERE=$PWD/tests/compatibility/rust_api
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-api.XXXXXX")
RUST_VERSION=$(rustc --version | cut --delimiter=' ' --fields=2)
MERGE_VERSION=$(sha256sum "$HERE/merge_rustdoc.py" | cut --characters=-16)
export CARGO_TARGET_DIR
readonly WORK RUST_VERSION MERGE_VERSION
trap 'rm -rf "$WORK"' EXIT

# JSON output is unstable and needs RUSTC_BOOTSTRAP. This wrapper sets it for rustdoc only: if Cargo saw the variable,
# it would recompile the dependencies.
cat >"$WORK/rustdoc" <<'SH'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
SH
chmod +x "$WORK/rustdoc"

# Writes rustdoc's JSON for the client in the current directory to the file TO. cargo-semver-checks could do this itself, but would
# compile all dependencies again, in their newest versions.
describe_api() {
    local to=$1
    rm -f "$CARGO_TARGET_DIR"/doc/*.json
    # The --cfg flag differs each time, so that Cargo never considers the output up to date.
    RUSTDOC=$WORK/rustdoc RUSTDOCFLAGS="-Z unstable-options --output-format json --document-private-items --document-hidden-items \
        --cap-lints allow --cfg run_$$_$RANDOM" cargo doc --package conure-client --package conure-types --features conure-client/tls \
        --lib --no-deps --locked --quiet
    "$HERE/merge_rustdoc.py" "$CARGO_TARGET_DIR/doc" conure_client >"$WORK/merged"
    mkdir -p "$(dirname "$to")"
    mv "$WORK/merged" "$to"
}

baseline=$CARGO_TARGET_DIR/released/$RELEASE/api-$RUST_VERSION-$MERGE_VERSION.json
if [[ ! -e $baseline ]]; then
    extract_release "$RELEASE" "$WORK/source"
    (cd "$WORK/source" && describe_api "$baseline")
fi
describe_api "$WORK/current.json"
cargo semver-checks --release-type minor --color never --baseline-rustdoc "$baseline" --current-rustdoc "$WORK/current.json"
printf 'The API of conure-client is compatible with release %s.\n' "$RELEASE"
