#!/usr/bin/env bash
# Builds the release artifacts into target/download, or into the directory RELEASE_DIR:
#
#   archive   conuredb-VERSION-MACHINE-SYSTEM.tar.gz   both binaries, the manual, man pages and completions
#   deb       conuredb_VERSION_ARCHITECTURE.deb        needs cargo-deb
#   image     conuredb-VERSION-MACHINE-image.tar.gz    needs Docker
#   charts    conuredb-{ha,single}-VERSION.tgz         needs Helm
#   wheel     conuredb-VERSION-py3-none-any.whl        needs pip
#   npm       conuredb-VERSION.tgz                     needs Node.js
#             SHA256SUMS
#
#   deploy/release.sh [ARTIFACT]...     the default is all of them, and on macOS the archive
#
# The binaries are compiled by deploy/optimise.sh, or without a profile where that cannot run. CONURE_PROGRAMS names prebuilt
# ones instead: their directory, or an archive. Without access to an image registry, set CONURE_BASE_IMAGE to a local Debian
# image whose C library is at least as new as this machine's. If RELEASE_TAG is set, it must be vVERSION.
#
# The archive includes the book of deploy/manual.sh, if that can run. CONURE_MANUAL names a prebuilt one instead.
#
# The archive is also built on macOS, with Bash 3.2 and BSD tools.
set -euo pipefail

[[ ${CONURE_PROGRAMS:-/} == /* ]] || CONURE_PROGRAMS=$PWD/$CONURE_PROGRAMS
[[ ${CONURE_MANUAL:-/} == /* ]] || CONURE_MANUAL=$PWD/$CONURE_MANUAL
[[ ${RELEASE_DIR:-/} == /* ]] || RELEASE_DIR=$PWD/$RELEASE_DIR
cd "$(dirname "$0")/.."
readonly OUT=${RELEASE_DIR:-target/download}
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
MACHINE=$(uname -m | sed s/arm64/aarch64/)
SYSTEM=$(uname -s | sed 's/Darwin/macos/; s/Linux/linux/')
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-release.XXXXXX")
readonly VERSION MACHINE SYSTEM WORK
readonly PROGRAMS=$WORK/target/dist STAGED=$WORK/download
trap 'rm -rf "$WORK"' EXIT
# .ci/setup installs cargo-deb here.
PATH=$PATH:${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/tools/bin

fail() {
    printf 'release: %s\n' "$*" >&2
    exit 2
}

needs() { "$@" >/dev/null 2>&1 || fail "the artifact $part needs \`$*\` to work; install it, or name only other artifacts"; }

# Fails before anything is compiled.
check_arguments() {
    local file part
    [[ ${RELEASE_TAG:-v$VERSION} == "v$VERSION" ]] || fail "the tag is $RELEASE_TAG, but Cargo.toml has version $VERSION"
    for file in clients/python/pyproject.toml clients/typescript/package.json charts/*/Chart.yaml; do
        grep -qE "^ *\"?version\"?(:| =) \"?$VERSION(\"|\$)" "$file" || fail "set the version in $file to $VERSION"
    done
    for part in "$@"; do
        case $part in
            archive) ;;
            deb) needs cargo deb --version ;;
            image) needs docker info ;;
            charts) needs helm version ;;
            wheel) needs python3 -m pip --version ;;
            npm) needs npm --version ;;
            *) fail "unknown artifact $part; expected archive, deb, image, charts, wheel or npm" ;;
        esac
    done
}

compile() {
    if deploy/optimise.sh --check; then
        deploy/optimise.sh
    else
        printf 'release: compiling without profile-guided optimization\n' >&2
        cargo build --locked --profile dist --bin conure-db --bin conuresh
    fi
}

# Puts both binaries into PROGRAMS, without debug information or symbols.
prepare_programs() {
    local from=${CONURE_PROGRAMS:-} program
    [[ ! -d $PROGRAMS ]] || return 0
    if [[ -z $from ]]; then
        compile
        from=${CARGO_TARGET_DIR:-target}/dist
    elif [[ -f $from ]]; then
        mkdir "$WORK/unpacked"
        tar -xzf "$from" -C "$WORK/unpacked" --strip-components 1
        from=$WORK/unpacked/bin
    fi
    mkdir -p "$PROGRAMS"
    for program in conure-db conuresh; do
        strip -o "$PROGRAMS/$program" "$from/$program"
        [[ "$("$PROGRAMS/$program" --version) " == "$program $VERSION"[[:space:]]* ]] || fail "$from/$program is not version $VERSION"
    done
}

copy_book() {
    if [[ ${CONURE_MANUAL:-} ]]; then
        cp -R "$CONURE_MANUAL" "$1"
    elif deploy/manual.sh --check; then
        deploy/manual.sh
        cp -R "${CARGO_TARGET_DIR:-target}/manual" "$1"
    else
        printf 'release: the archive has the manual only as Markdown\n' >&2
    fi
}

build_archive() {
    local name=conuredb-$VERSION-$MACHINE-$SYSTEM options=(--owner=0 --group=0 --sort=name)
    local dir=$WORK/$name
    [[ $(tar --version) == *GNU* ]] || options=(--uid 0 --gid 0 --numeric-owner --no-xattrs)
    prepare_programs
    deploy/pages.sh "$PROGRAMS" "$dir/share"
    cp -R "$PROGRAMS" "$dir/bin"
    copy_book "$dir/manual"
    mkdir -p "$dir/deploy" "$dir/.github" "$dir/examples/shop"
    cp examples/shop/*.{md,py} "$dir/examples/shop"
    cp -RL docs charts LICENSE ./*.md Procfile deploy/conure-db.example.yml "$dir"
    cp -R deploy/{conure-db.example.yml,grafana,kvs,prometheus,systemd} "$dir/deploy"
    cp .github/SECURITY.md "$dir/.github"
    [[ $SYSTEM != linux ]] || cp deploy/systemd/conure-db.service "$dir"
    COPYFILE_DISABLE=1 tar -czf "$STAGED/$name.tar.gz" "${options[@]}" -C "$WORK" "$name"
}

build_deb() {
    prepare_programs
    rm -f target/debian/conuredb_*.deb
    CARGO_TARGET_DIR=$WORK/target deploy/deb.sh --built
    cp target/debian/conuredb_*.deb "$STAGED"
}

build_image() {
    local context=$WORK/image name=conuredb:$VERSION options=(--build-arg PREBUILT=dist)
    prepare_programs
    mkdir "$context"
    cp -R "$PROGRAMS" Dockerfile .dockerignore "$context"
    if [[ ${CONURE_BASE_IMAGE:-} ]]; then
        options+=(--network none --build-arg "BUILD_IMAGE=$CONURE_BASE_IMAGE" --build-arg "RUNTIME_IMAGE=$CONURE_BASE_IMAGE")
    fi
    # The classic builder is available in every Docker installation.
    DOCKER_BUILDKIT=0 docker build "${options[@]}" --tag "$name" "$context"
    docker save "$name" | gzip >"$STAGED/conuredb-$VERSION-$MACHINE-image.tar.gz"
}

build_charts() { helm package --destination "$STAGED" charts/conuredb-ha charts/conuredb-single; }

build_wheel() { python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$STAGED" clients/python; }

build_npm() (
    cd clients/typescript
    rm -rf dist
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    npm pack --loglevel=error --pack-destination "$STAGED"
)

if (($# == 0)); then
    set -- archive
    [[ $SYSTEM != linux ]] || set -- archive deb image charts wheel npm
fi
check_arguments "$@"
mkdir -p "$STAGED" "$OUT"
for part in "$@"; do
    "build_$part"
done
mv "$STAGED"/* "$OUT"
deploy/checksums.sh "$OUT"
