#!/usr/bin/env bash
# Builds conure-db of a released version from git history, once, and prints its path.
#
#   tests/compatibility/build-release.sh 0.2.0 [release]
#
# The program is unoptimized, unless the second argument is `release`. Match the nodes that it runs with, or it cannot keep up with them.
set -euo pipefail

cd "$(dirname "$0")/../.."
# shellcheck source=tests/compatibility/releases.sh
. tests/compatibility/releases.sh
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released
case ${2:-debug} in
    debug) profile=dev suffix= ;;
    release) profile=release suffix=-optimized ;;
    *) printf 'the second argument must be debug or release, not %s\n' "$2" >&2 && exit 2 ;;
esac
readonly cache program=$cache/${1:?pass a version, such as 0.2.0}/conure-db$suffix

if [[ ! -x $program ]]; then
    extract_release "$1" "$cache/$1/source"
    # The releases share one build directory, and so most of their dependencies.
    (cd "$cache/$1/source" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 \
        cargo build --locked --quiet --profile "$profile" --bin conure-db --target-dir "$cache/target" >&2)
    cp "$cache/target/${2:-debug}/conure-db" "$program.new"
    mv "$program.new" "$program"
fi
printf '%s\n' "$program"
