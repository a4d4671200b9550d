#!/usr/bin/env bash
# Checks with cargo-semver-checks that the two library crates are backward compatible with a release, so that
# programs written against it still compile. That includes hidden items, and items that the crates re-export from other
# crates of the workspace. Every finding fails the check, except those that tests/compatibility/rust_api/additions-RELEASE.txt lists.
#
#   tests/compatibility/rust_api/check.sh 0.3.0
set -euo pipefail

cd "$(dirname "$0")/../.."
# shellcheck source=tests/compatibility/releases.sh
. tests/compatibility/releases.sh
readonly RELEASE=${1:?pass a version, such as 0.3.0} CRATES=(conuredb conure_client) REEXPORTED=(conure_storage conure_types)
readonly ADDITIONS=tests/compatibility/rust_api/additions-$RELEASE.txt
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-api.XXXXXX")
BASELINE=$CARGO_TARGET_DIR/released/$RELEASE/api-$(rustc --version | cut --delimiter=' ' --fields=2)
export CARGO_TARGET_DIR
readonly WORK BASELINE
trap 'rm -rf "$WORK"' EXIT

# JSON output is unstable and needs RUSTC_BOOTSTRAP. This wrapper sets it for rustdoc only: if Cargo saw the variable,
# it would recompile the dependencies.
cat >"$WORK/rustdoc" <<'SH'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
SH
chmod +x "$WORK/rustdoc"

# Writes rustdoc's JSON for the workspace in the current directory into the folder TO. cargo-semver-checks
# could do this itself, but would compile all dependencies again, in their newest versions.
describe_api() {
    local to=$1 crate
    rm -f "$CARGO_TARGET_DIR"/doc/*.json
    # The --cfg flag differs each time, so that Cargo never considers the output up to date.
    RUSTDOC=$WORK/rustdoc RUSTDOCFLAGS="-Z unstable-options --output-format json --document-private-items --document-hidden-items \
        --cap-lints allow --cfg run_$$_$RANDOM" cargo doc --workspace --lib --no-deps --locked --quiet
    mkdir "$to"
    for crate in "${CRATES[@]}" "${REEXPORTED[@]}"; do
        # Release 0.2.0 has none of the re-exported crates.
        [[ ! -e $CARGO_TARGET_DIR/doc/$crate.json ]] || mv "$CARGO_TARGET_DIR/doc/$crate.json" "$to/"
    done
}

if [[ ! -d $BASELINE ]]; then
    extract_release "$RELEASE" "$WORK/release"
    # crates/histogram replaces a dependency and has the same version in both source trees. They share a build
    # directory, so its files must be identical in both.
    cp --archive crates/histogram "$WORK/release/crates/"
    (cd "$WORK/release" && describe_api "$WORK/baseline")
    mkdir -p "$(dirname "$BASELINE")"
    mv "$WORK/baseline" "$BASELINE"
fi
describe_api "$WORK/current"

for crate in "${CRATES[@]}"; do
    tests/compatibility/rust_api/merge_rustdoc.py "$BASELINE" "$crate" >"$WORK/baseline.json"
    tests/compatibility/rust_api/merge_rustdoc.py "$WORK/current" "$crate" >"$WORK/current.json"
    status=0
    cargo semver-checks --release-type minor --color never \
        --baseline-rustdoc "$WORK/baseline.json" --current-rustdoc "$WORK/current.json" >"$WORK/$crate.report" || status=$?
    # One line for each finding: the crate, the lint, and the item without its position.
    awk -v crate="$crate" '
        /^--- / { lint = $2 == "failure" ? $3 : ""; is_listing = 0 }
        is_listing && lint != "" && NF { sub(/^ +/, ""); sub(/,? (in|in file|at) [^ ]*$/, ""); print crate, lint, $0 }
        /^Failed in:/ { is_listing = 1 }
    ' "$WORK/$crate.report" >"$WORK/$crate.findings"
    if ((status != 0)) && [[ ! -s $WORK/$crate.findings ]]; then
        cat "$WORK/$crate.report"
        exit "$status"
    fi
done

if ! diff <(grep --invert-match --extended-regexp '^(#|$)' "$ADDITIONS" | sort --unique) \
    <(sort --unique "$WORK"/*.findings) >"$WORK/differences"; then
    cat "$WORK"/*.report
    printf '\nThe API differs from release %s. ">" marks a break, "<" a line of %s that no longer applies:\n' "$RELEASE" "$ADDITIONS"
    grep '^[<>]' "$WORK/differences"
    exit 1
fi
printf 'The API is compatible with release %s.\n' "$RELEASE"
