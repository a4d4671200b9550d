#!/usr/bin/env bash
# Lints the client libraries, installs their packages in an empty directory, and runs clients/conformance against them.
#
#   tests/client/libraries.sh DIR [ARGUMENT]...   the suite; the arguments go to pytest
#   tests/client/libraries.sh DIR speed           each library against its bare HTTP library
#
# DIR contains conure-db, conuresh and, for the suite, examples/client_driver; `cargo test --workspace --no-run` builds them in
# target/debug. Needs Python, Node.js, Go, etcdctl, nginx, tmux, curl and Chromium.
set -euo pipefail

CONURE_BIN=$(realpath "${1:?pass the directory of the binaries}")
shift
cd "$(dirname "$0")/../.."
# shellcheck source=tests/conformance/env.sh
. tests/conformance/env.sh
# shellcheck source=tests/harness/python.sh
. tests/harness/python.sh
readonly CLIENTS=$PWD/clients SHOP=$PWD/examples/shop
CONURE_INSTALLED=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-clients.XXXXXX")
trap 'rm -rf "$CONURE_INSTALLED"' EXIT
export CONURE_BIN CONURE_INSTALLED PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1 RUFF_NO_CACHE=true
export npm_config_audit=false npm_config_fund=false npm_config_loglevel=error npm_config_prefer_offline=true
cd "$CONURE_INSTALLED"

use_python_environment "$CLIENTS/conformance/requirements.txt"
export PYTHONPATH=$PWD/python PATH=$CONURE_BIN:$PATH
pip wheel --quiet --no-deps "$CLIENTS/python"
pip install --quiet --no-deps --target python conuredb-*.whl
pip check
ruff check --quiet "$CLIENTS"/{python,conformance} "$SHOP"
ruff format --quiet --check "$CLIENTS"/{python,conformance} "$SHOP"
mypy --strict --no-error-summary "$CLIENTS/python/src" "$SHOP/shop.py"

(cd "$CLIENTS/typescript" && npm ci --ignore-scripts && npm run --silent lint)
echo '{}' >package.json
npm install "./$(npm pack --silent "$CLIENTS/typescript")" undici@8.14.1
cp "$CLIENTS/conformance/drivers/typescript.mjs" .

diff /dev/null <(gofmt -l "$CLIENTS"/{go,conformance})
go vet -C "$CLIENTS/conformance/drivers/go" . conuredb/...
race=true
[[ ${1:-} != speed ]] || race=false
go test -C "$CLIENTS/go" .
CGO_ENABLED=1 go build -C "$CLIENTS/conformance/drivers/go" -race="$race" -o "$PWD/go-driver"
go mod init example 2>/dev/null
go mod edit -require conuredb@v0.9.0 -replace conuredb="$CLIENTS/go"

if [[ ${1:-} == speed ]]; then
    python "$CLIENTS/conformance/speed.py"
else
    pytest --quiet --basetemp "$PWD/nodes" "$CLIENTS/conformance" "$@"
fi
