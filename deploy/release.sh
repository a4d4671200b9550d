#!/usr/bin/env bash
# Makes the files of a download page, into target/download:
#
#   conuredb-VERSION-MACHINE-linux.tar.gz   both programs, stripped, with unit, settings, manual pages and completions
#   conuredb_VERSION_ARCHITECTURE.deb       the Debian package
#   conuredb-VERSION-MACHINE-image.tar.gz   the image: docker load --input FILE
#   conuredb-ha-VERSION.tgz, conuredb-single-VERSION.tgz   the charts: helm install mydb FILE
#   SHA256SUMS                              sha256sum --check SHA256SUMS
#
#   deploy/release.sh [archive] [deb] [image] [charts]     those that are named, else all
#
# deploy/optimise.sh compiles the programs, and says what it needs.
# The package needs cargo-deb, the image Docker, the charts Helm. Where no registry of images can be reached, CONURE_BASE_IMAGE names
# a Debian image that is there, with a C library as new as this machine's. CONURE_PROGRAMS names the folder of programs that were
# compiled before; the package is always compiled.
set -euo pipefail

cd "$(dirname "$0")/.."
readonly OUT=target/download
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
MACHINE=$(uname -m)
readonly VERSION MACHINE
PROGRAMS=${CONURE_PROGRAMS:-}
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-release.XXXXXX")
readonly WORK
trap 'rm -rf "$WORK"' EXIT

compile() {
    [[ -z $PROGRAMS ]] || return 0
    deploy/optimise.sh
    PROGRAMS=${CARGO_TARGET_DIR:-target}/dist
}

# stripped DIR: both programs without what only a debugger reads.
stripped() {
    local program
    mkdir -p "$1"
    for program in conure-db conuresh; do
        strip --strip-all -o "$1/$program" "$PROGRAMS/$program"
    done
}

archive() {
    local name=conuredb-$VERSION-$MACHINE-linux
    local dir=$WORK/$name
    compile
    stripped "$dir/bin"
    deploy/pages.sh "$PROGRAMS" "$dir/share"
    cp LICENSE README.md CHANGELOG.md deploy/conure-db.example.yml deploy/systemd/conure-db.service "$dir"
    cp -r docs "$dir"
    tar --create --gzip --owner=0 --group=0 --sort=name --directory "$WORK" --file "$OUT/$name.tar.gz" "$name"
}

deb() {
    if [[ ${CONURE_PROGRAMS:-} ]]; then
        deploy/deb.sh
    else
        compile
        deploy/deb.sh --built
    fi
    cp target/debian/conuredb_*.deb "$OUT"
}

image() {
    local context=$WORK/image name=conuredb:$VERSION base=()
    compile
    stripped "$context/dist"
    cp Dockerfile .dockerignore "$context"
    if [[ ${CONURE_BASE_IMAGE:-} ]]; then
        base=(--network none --build-arg "BUILD_IMAGE=$CONURE_BASE_IMAGE" --build-arg "RUNTIME_IMAGE=$CONURE_BASE_IMAGE")
    fi
    # The classic builder is there in every Docker.
    DOCKER_BUILDKIT=0 docker build --build-arg PREBUILT=dist "${base[@]}" --tag "$name" "$context"
    docker save "$name" | gzip >"$OUT/conuredb-$VERSION-$MACHINE-image.tar.gz"
}

charts() { helm package --destination "$OUT" charts/conuredb-ha charts/conuredb-single; }

rm -rf "$OUT"
mkdir -p "$OUT"
(($#)) || set -- archive deb image charts
for part in "$@"; do
    case $part in
    archive | deb | image | charts) "$part" ;;
    *)
        printf 'release: there is no part %s: archive, deb, image and charts are\n' "$part" >&2
        exit 2
        ;;
    esac
done
cd "$OUT"
sha256sum -- * >"$WORK/sums"
mv "$WORK/sums" SHA256SUMS
cat SHA256SUMS
