#!/usr/bin/env bash
# ConureDB from an empty folder elsewhere: `cargo install --git` makes its programs, and programs that depend on the client,
# alone or as a part of the server's crate, compile and work. There the settings of .cargo/config.toml do not apply, and builds in the checkout cannot tell.
#
#   tests/outside.sh          takes the last commit of this checkout, not what is uncommitted
#
# Needs the network for crates that this machine has not yet. Everything it makes is gone at the end, but what it compiles
# where CARGO_TARGET_DIR is set.
set -euo pipefail

cd "$(dirname "$0")/.."
CHECKOUT=$PWD
REVISION=$(git rev-parse HEAD)
readonly CHECKOUT REVISION
# shellcheck source=tests/node.sh
. tests/node.sh

# Unoptimised, since it is asked whether it works. One folder for both builds, so that what they share compiles once.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_BUILD_RUSTFLAGS
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$WORK}/outside")
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=0
cd "$WORK"

cargo install --quiet --locked --debug --root "$WORK/installed" --git "file://$CHECKOUT" --rev "$REVISION" \
    --bin conure-db --bin conuresh conuredb
PATH=$WORK/installed/bin:$PATH
conure-db --version
conuresh --version

# program CRATE CLIENT: builds an example that depends on the crate, where the client is called so.
program() {
    mkdir -p "with-$1/src"
    sed "s/conure_client/$2/g" "$CHECKOUT/crates/client/examples/put_get.rs" >"with-$1/src/main.rs"
    # The same versions as in the checkout.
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
    # And the same profile, or little of what was compiled for the programs would serve here.
    sed -n '/^\[profile\.dev\.package]/,/^$/p' "$CHECKOUT/Cargo.toml" >>"with-$1/Cargo.toml"
    cargo build --quiet --manifest-path "with-$1/Cargo.toml"
}
program conure-client conure_client
program conuredb conuredb::client

start_node conure-db
conuresh --server "$SERVER" put outside works
for crate in conure-client conuredb; do
    said=$("$CARGO_TARGET_DIR/debug/with-$crate" "$SERVER")
    printf '%s\n' "$said"
    grep --quiet '^put at revision' <<<"$said"
done
[[ $(conuresh --server "$SERVER" get outside) == works ]]
