#!/usr/bin/env bash
# Builds the release artifacts into target/download:
#
#   conuredb-VERSION-MACHINE-linux.tar.gz   both binaries, stripped, with the unit, configuration, man pages and completions
#   conuredb_VERSION_ARCHITECTURE.deb       the Debian package
#   conuredb-VERSION-MACHINE-image.tar.gz   the image: docker load --input FILE
#   conuredb-ha-VERSION.tgz, conuredb-single-VERSION.tgz   the charts: helm install mydb FILE
#   SHA256SUMS                              sha256sum --check SHA256SUMS
#
#   deploy/release.sh [archive] [deb] [image] [charts]     builds the named artifacts, or all by default
#
# deploy/optimise.sh compiles the binaries; see its header for prerequisites. The package needs cargo-deb, the image
# Docker, and the charts Helm. Without access to an image registry, set CONURE_BASE_IMAGE to a local Debian image whose
# C library is at least as new as this machine's. CONURE_PROGRAMS names a directory of prebuilt binaries; the Debian
# package ignores them and is always compiled.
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

# copy_stripped DIR: copies both binaries to DIR without debug information or symbols.
copy_stripped() {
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
    copy_stripped "$dir/bin"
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
    copy_stripped "$context/dist"
    cp Dockerfile .dockerignore "$context"
    if [[ ${CONURE_BASE_IMAGE:-} ]]; then
        base=(--network none --build-arg "BUILD_IMAGE=$CONURE_BASE_IMAGE" --build-arg "RUNTIME_IMAGE=$CONURE_BASE_IMAGE")
    fi
    # The classic builder is available in every Docker installation.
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
        printf 'release: unknown artifact %s; expected archive, deb, image or charts\n' "$part" >&2
        exit 2
        ;;
    esac
done
cd "$OUT"
sha256sum -- * >"$WORK/sums"
mv "$WORK/sums" SHA256SUMS
cat SHA256SUMS
