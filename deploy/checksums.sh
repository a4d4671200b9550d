#!/usr/bin/env bash
# Writes and prints SHA256SUMS for the release artifacts in a directory.
#
#   deploy/checksums.sh DIR
set -euo pipefail

cd "${1:?pass the directory of the artifacts}"
hash=(sha256sum)
command -v sha256sum >/dev/null || hash=(shasum -a 256)
"${hash[@]}" conuredb[-_]*.* | tee SHA256SUMS
