#!/usr/bin/env bash
# Builds the manual as a book with search, and a reference for each client library, into target/manual.
#
#   deploy/manual.sh            fails on a broken link
#   deploy/manual.sh --check    only checks that the programs are installed: mdBook 0.5, Python, Node.js, Go and Cargo
set -euo pipefail

cd "$(dirname "$0")/.."
readonly TARGET=${CARGO_TARGET_DIR:-target} TYPEDOC=typedoc@0.28.20 TYPESCRIPT=typescript@6.0.3

for program in mdbook python3 npx go cargo; do
    if ! command -v "$program" >/dev/null; then
        printf 'manual: %s is not on the PATH; install it to build the book\n' "$program" >&2
        exit 2
    fi
done
[[ ${1:-} != --check ]] || exit 0

WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-manual.XXXXXX")
readonly WORK REFERENCES=$WORK/reference
trap 'rm -rf "$WORK"' EXIT

python3 -m venv "$WORK/python"
"$WORK/python/bin/pip" install --quiet --disable-pip-version-check --requirement deploy/manual/requirements.txt clients/python
"$WORK/python/bin/python" deploy/manual/python_reference.py "$REFERENCES/python"

(cd clients/typescript && npx --yes --package "$TYPEDOC" --package "$TYPESCRIPT" typedoc --logLevel Warn \
    --excludeInternal --excludeExternals --disableSources --readme none --out "$REFERENCES/typescript" src/index.ts src/testing.ts)

(cd clients/go && go doc -all . && go doc -all ./conuredbtest) >"$REFERENCES/go.txt"

# Rustdoc adds to what it finds, which may be the pages of the whole workspace.
cargo clean --quiet --doc
cargo doc --locked --quiet --no-deps --package conure-types --package conure-client
cp -R "$TARGET/doc" "$REFERENCES/rust"

python3 deploy/manual/book.py "$REFERENCES" "$TARGET/manual"
