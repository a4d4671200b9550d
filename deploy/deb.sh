#!/usr/bin/env bash
# Builds the Debian package: both binaries, the systemd unit, the configuration file, completions and man pages.
#
#   deploy/deb.sh            into target/debian
#   deploy/deb.sh --built    from the binaries in target/dist
#
# Needs cargo-deb: cargo install cargo-deb --locked
set -euo pipefail

cd "$(dirname "$0")/.."

[[ ${1:-} == --built ]] || cargo build --locked --profile dist --bin conure-db --bin conuresh
# Cargo.toml lists these files as assets of the package.
deploy/pages.sh "${CARGO_TARGET_DIR:-target}/dist" target/package
# The libraries of a compiler that is no Debian package must not hide Debian's, or the package gets no dependencies.
LD_LIBRARY_PATH=/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH) cargo deb --locked --profile dist --no-build --strip --output target/debian/
