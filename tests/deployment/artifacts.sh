#!/usr/bin/env bash
# Runs the scripts of the release workflow on prebuilt binaries, and uses each artifact. tests/deployment/compose.sh covers the image.
#
#   tests/deployment/artifacts.sh DIR       DIR contains conure-db and conuresh
#
# Needs cargo-deb, Helm, mdBook, Go, Python and Node.js.
set -euo pipefail

CONURE_PROGRAMS=$(realpath "${1:?pass the directory of the binaries}")
cd "$(dirname "$0")/../.."
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-artifacts.XXXXXX")
trap 'rm -rf "$WORK"' EXIT
RELEASE_TAG=v$("$CONURE_PROGRAMS/conuresh" --version | cut --delimiter=' ' --fields=2)
export CONURE_PROGRAMS RELEASE_TAG RELEASE_DIR=$WORK/download

[[ $(RELEASE_TAG=v0.0.1 deploy/release.sh archive 2>&1) == *'the tag is v0.0.1'* ]]
deploy/release.sh archive >/dev/null
CONURE_PROGRAMS=$(echo "$RELEASE_DIR"/*-linux.tar.gz)
tests/deployment/archive.sh "$CONURE_PROGRAMS"
deploy/release.sh deb charts wheel npm >/dev/null
[[ $(deploy/publish.sh v0.4.0 "$RELEASE_DIR" --dry-run 2>&1) == *'is no artifact of v0.4.0'* ]]
deploy/publish.sh "$RELEASE_TAG" "$RELEASE_DIR" --dry-run >/dev/null

unset CONURE_PROGRAMS
cd "$WORK"
[[ $(cd download && sha256sum --check SHA256SUMS | grep --count OK) == 6 ]]
dpkg-deb --field download/*.deb Depends | grep libc6
dpkg-deb --extract download/*.deb deb
deb/usr/bin/conure-db --config deb/etc/conuredb/conure-db.yml --check-config >/dev/null
for chart in download/conuredb-{ha,single}-*.tgz; do
    helm template mydb "$chart" | grep 'kind: StatefulSet'
done
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check download/*.whl
python/bin/python -c 'import conuredb; conuredb.Client().close()'
echo '{}' >package.json
npm install --silent "./download/conuredb-${RELEASE_TAG#v}.tgz"
node --eval 'new (require("conuredb").Client)().close()'
