#!/usr/bin/env bash
# Builds the Debian package: both programs, the unit, the settings, completions and manual pages.
#
#   deploy/deb.sh            into target/debian
#   deploy/deb.sh --built    of the programs that are in target/dist, as deploy/optimise.sh left them
#
# Needs cargo-deb: cargo install cargo-deb --locked
set -euo pipefail

cd "$(dirname "$0")/.."

[[ ${1:-} == --built ]] || cargo build --locked --profile dist --bin conure-db --bin conuresh
# Cargo.toml names these files as parts of the package.
deploy/pages.sh "${CARGO_TARGET_DIR:-target}/dist" target/package
cargo deb --locked --profile dist --no-build --strip --output target/debian/
