#!/usr/bin/env bash
# Tests ConureDB from outside the checkout: `cargo install --git` builds its binaries, and applications that use the
# client, directly or through the server's crate, compile and work. .cargo/config.toml does not apply there, so builds
# inside the checkout cannot detect these failures.
#
#   tests/deployment/outside.sh          tests the last commit of this checkout, without uncommitted changes
#
# Needs the network for crates that are not cached. Removes everything that it creates, except build artifacts if
# CARGO_TARGET_DIR is set.
set -euo pipefail

cd "$(dirname "$0")/../.."
CHECKOUT=$PWD
REVISION=$(git rev-parse HEAD)
readonly CHECKOUT REVISION
# shellcheck source=tests/harness/node.sh
. tests/harness/node.sh

# Unoptimized, because only correctness is tested. The builds share a target directory, so common dependencies compile
# once.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_BUILD_RUSTFLAGS
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$WORK}/outside")
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=0
cd "$WORK"

cargo install --quiet --locked --debug --root "$WORK/installed" --git "file://$CHECKOUT" --rev "$REVISION" \
    --bin conure-db --bin conuresh conuredb
PATH=$WORK/installed/bin:$PATH
conure-db --version
conuresh --version

# build_example CRATE CLIENT_PATH: builds an example that depends on CRATE and imports the client as CLIENT_PATH.
build_example() {
    mkdir -p "with-$1/src"
    sed "s/conure_client/$2/g" "$CHECKOUT/crates/client/examples/put_get.rs" >"with-$1/src/main.rs"
    # Use the same dependency versions as the checkout.
    cp "$CHECKOUT/Cargo.lock" "with-$1/"
    cat >"with-$1/Cargo.toml" <<TOML
[package]
name = "with-$1"
version = "0.0.0"
edition = "2024"

[dependencies]
$1 = { git = "file://$CHECKOUT", rev = "$REVISION" }
rand = "0.9"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
TOML
    # Use the same profile too, so that the dependencies compiled for the binaries are reused.
    sed -n '/^\[profile\.dev\.package]/,/^$/p' "$CHECKOUT/Cargo.toml" >>"with-$1/Cargo.toml"
    cargo build --quiet --manifest-path "with-$1/Cargo.toml"
}
build_example conure-client conure_client
build_example conuredb conuredb::client
# Vendoring fails if a package has sources outside its directory.
cargo vendor --quiet --manifest-path with-conuredb/Cargo.toml "$WORK/vendor" >/dev/null

start_node conure-db
conuresh --server "$SERVER" put outside works
for crate in conure-client conuredb; do
    output=$("$CARGO_TARGET_DIR/debug/with-$crate" "$SERVER")
    printf '%s\n' "$output"
    grep --quiet '^put at revision' <<<"$output"
done
[[ $(conuresh --server "$SERVER" get outside) == works ]]
