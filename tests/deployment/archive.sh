#!/usr/bin/env bash
# Runs the demo and the shell from a release archive, with no other program on the PATH. It works on Linux and macOS.
#
#   tests/deployment/archive.sh FILE
set -euo pipefail

WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-archive.XXXXXX")
trap 'rm -rf "$WORK"' EXIT
tar -xzf "${1:?pass the archive}" -C "$WORK" --strip-components 1
cd "$WORK"

if command -v ldd >/dev/null && ldd bin/* | grep '=>' | grep -vE 'lib(c|m|gcc_s)\.so'; then
    printf 'archive: the binaries need the libraries above, which a minimal system lacks\n' >&2
    exit 1
fi
ls manual/index.html manual/reference
env -i PATH="$PWD/bin" conuresh --version
printf 'put color blue\nkill 1\nget color\n' | env -i PATH="$PWD/bin" TMPDIR="$PWD" conure-db demo | grep -x blue
