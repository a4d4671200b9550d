#!/usr/bin/env bash
# Creates a draft release on GitHub, with the artifacts of all machines, their checksums, and the changelog's section.
#
#   deploy/publish.sh TAG DIR [--dry-run]      needs gh, unless it only prints the notes and the checksums
set -euo pipefail

if [[ $# -lt 2 || $# -gt 3 || ${3:---dry-run} != --dry-run ]]; then
    printf 'usage: deploy/publish.sh TAG DIR [--dry-run]\n' >&2
    exit 2
fi
DIR=$(cd "$2" && pwd)
readonly TAG=$1 DIR
cd "$(dirname "$0")/.."

fail() {
    printf 'publish: %s\n' "$*" >&2
    exit 1
}

notes=$(awk -v version="${TAG#v}" '/^## / { is_selected = $2 == version; next } is_selected' CHANGELOG.md)
[[ $notes ]] || fail "add the section \"## ${TAG#v}\" to CHANGELOG.md"
for file in "$DIR"/conuredb[-_]*.*; do
    [[ ${file##*/} == *[-_]"${TAG#v}"[-_.]* ]] || fail "$file is no artifact of $TAG; pass a directory with only those"
done
if [[ -z ${3:-} ]] && grep -qF "## ${TAG#v} (unreleased)" CHANGELOG.md; then
    fail 'remove "(unreleased)" from CHANGELOG.md, and tag that commit'
fi
printf '%s\n\n' "$notes"
deploy/checksums.sh "$DIR"
[[ ${3:-} ]] || gh release create "$TAG" --draft --verify-tag --title "ConureDB ${TAG#v}" --notes "$notes" \
    "$DIR"/conuredb[-_]*.* "$DIR/SHA256SUMS"
