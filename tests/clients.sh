#!/usr/bin/env bash
# Runs the example programs of docs/CLIENTS.md, unmodified, against a node, and type-checks and lints them.
#
#   tests/clients.sh [DIR]     DIR contains a prebuilt conure-db (default target/release)
#
# Needs Python and Node.js, and installs the checkers from PyPI and npm.
set -euo pipefail

cd "$(dirname "$0")/.."
BINARIES=$(cd "${1:-${CARGO_TARGET_DIR:-target}/release}" && pwd)
readonly BINARIES PAGE=$PWD/docs/CLIENTS.md
# shellcheck source=tests/node.sh
. tests/node.sh
cd "$WORK"

# extract_example LANGUAGE FILE: writes the page's code block in LANGUAGE to FILE.
extract_example() {
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$PAGE" | sed '1d;$d' >"$2"
    [[ -s $2 ]]
}
extract_example python client.py
extract_example javascript client.mjs

python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check mypy ruff
tools/bin/mypy --strict --no-error-summary client.py
tools/bin/ruff check --quiet --line-length 120 --select E,F,W,I,B,UP client.py
npm install --silent --no-audit --no-fund typescript @types/node@20 >/dev/null
node_modules/.bin/tsc --noEmit --allowJs --checkJs --strict --target es2022 --module nodenext --types node \
    client.mjs

start_node "$BINARIES/conure-db"

# expect COUNT COMMAND…: runs an example. It must increment the counter to COUNT, see the first watch event, and get a
# greater fencing token than the previous run.
token=0
expect() {
    local count=$1 output
    shift
    output=$("$@" "$SERVER")
    printf '%s\n' "$output"
    [[ $output == "visits: $count"$'\n'"watched: put visits"$'\n'"locked: "* ]]
    ((${output##* } > token))
    token=${output##* }
}
expect 1 python3 client.py
expect 2 node client.mjs
expect 3 python3 client.py
