#!/usr/bin/env bash
# Builds conure-db of the release before from git history, once, and prints where it is: for `CONURE_DB_BEFORE`, see main.rs.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly COMMIT=60ba61ce7fec6d01b83313f0ca0b95d1c1caa50b
kept=$(realpath -m "${CARGO_TARGET_DIR:-target}")/before/$COMMIT
readonly kept

if [[ ! -x $kept/conure-db ]]; then
    if ! git cat-file -e "$COMMIT^{commit}" 2>/dev/null; then
        printf 'the release before is commit %s, which this clone has not: git fetch --unshallow\n' "$COMMIT" >&2
        exit 1
    fi
    built=$kept/target
    mkdir -p "$kept/source"
    git archive "$COMMIT" | tar -x -C "$kept/source"
    # It lies below this project, and is no part of its workspace.
    printf '\n[workspace]\n' >>"$kept/source/Cargo.toml"
    # Unoptimised, as the nodes beside it in that test are: it compiles in a third of the time.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_DEBUG=0 \
        cargo build --release --locked --quiet --bin conure-db \
        --manifest-path "$kept/source/Cargo.toml" --target-dir "$built" >&2
    cp "$built/release/conure-db" "$kept/conure-db.new"
    mv "$kept/conure-db.new" "$kept/conure-db"
fi
printf '%s\n' "$kept/conure-db"
