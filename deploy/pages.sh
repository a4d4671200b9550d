#!/usr/bin/env bash
# Generates the man pages and shell completions of both binaries, for the release packages.
#
#   deploy/pages.sh PROGRAMS DIR       PROGRAMS is the directory that contains conure-db and conuresh
set -euo pipefail

readonly programs=$1 dir=$2
rm -rf "$dir"
mkdir -p "$dir"
for program in conure-db conuresh; do
    "$programs/$program" man --out "$dir/man"
    for shell in bash zsh fish; do
        "$programs/$program" completions "$shell" >"$dir/$program.$shell"
    done
done
