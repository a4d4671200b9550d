#!/usr/bin/env bash
# Checks with cargo-semver-checks that the two library crates are backward compatible with releases, so that
# programs written against them still compile. That includes hidden items, and items that the crates re-export from other
# crates of the workspace. Every finding fails the check, except those that additions-RELEASE.txt lists.
#
#   tests/compatibility/rust_api/check.sh 0.4.0 0.5.0
set -euo pipefail

cd "$(dirname "$0")/../../.."
# shellcheck source=tests/compatibility/releases.sh
. tests/compatibility/releases.sh
: "${1:?pass one or more versions, such as 0.5.0}"
readonly HERE=$PWD/tests/compatibility/rust_api CRATES=(conuredb conure_client) REEXPORTED=(conure_storage conure_types)
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-api.XXXXXX")
RUST_VERSION=$(rustc --version | cut --delimiter=' ' --fields=2)
MERGE_VERSION=$(sha256sum "$HERE/merge_rustdoc.py" | cut --characters=-16)
export CARGO_TARGET_DIR
readonly WORK RUST_VERSION MERGE_VERSION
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

# Writes rustdoc's JSON for RELEASE into the folder TO.
describe_release() {
    local release=$1 to=$2
    extract_release "$release" "$WORK/source"
    (cd "$WORK/source" && describe_api "$WORK/baseline")
    rm -rf "$WORK/source"
    mkdir -p "$(dirname "$to")"
    mv "$WORK/baseline" "$to"
}

# Converts the JSON of CRATE in FOLDER for cargo-semver-checks, unless that has been done.
merge() {
    local merged=$1/$2.$MERGE_VERSION
    [[ ! -e $merged ]] || return 0
    "$HERE/merge_rustdoc.py" "$1" "$2" >"$merged.partial"
    mv "$merged.partial" "$merged"
}

# Compares CRATE with the folder BASELINE. Writes CRATE.report and CRATE.findings.
compare() {
    local baseline=$1 crate=$2 status=0
    merge "$baseline" "$crate"
    merge "$WORK/current" "$crate"
    cargo semver-checks --release-type minor --color never --baseline-rustdoc "$baseline/$crate.$MERGE_VERSION" \
        --current-rustdoc "$WORK/current/$crate.$MERGE_VERSION" >"$WORK/$crate.report" || status=$?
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
}

describe_api "$WORK/current"
for release; do
    baseline=$CARGO_TARGET_DIR/released/$release/api-$RUST_VERSION additions=$HERE/additions-$release.txt
    [[ -d $baseline ]] || describe_release "$release" "$baseline"
    for crate in "${CRATES[@]}"; do
        compare "$baseline" "$crate"
    done
    if ! diff <(grep --invert-match --extended-regexp '^(#|$)' "$additions" | sort --unique) \
        <(sort --unique "$WORK"/*.findings) >"$WORK/differences"; then
        cat "$WORK"/*.report
        printf '\nThe API differs from release %s. ">" marks a break, "<" a line of %s that no longer applies:\n' "$release" "$additions"
        grep '^[<>]' "$WORK/differences"
        exit 1
    fi
    printf 'The API is compatible with release %s.\n' "$release"
done
