# shellcheck shell=bash
# The released versions, for scripts that build them from git history.

declare -rA RELEASE_COMMITS=(
    [0.1.0]=60ba61ce7fec6d01b83313f0ca0b95d1c1caa50b
    [0.2.0]=ce484c4522ef4e9cd2aa2eb7b4c491f54d886501
    [0.3.0]=e58f310ed28ee632403cef5a82fff41ede0234f8
    [0.4.0]=2728928ba9b3239da4ca62a1e6a327f84c0fd085
    [0.5.0]=0ce0d29414a4c5af126a2e7a8e55b4892e23374b
    [0.6.0]=decf52d889ca65ef642530143daa4820f8fa8a0d
    [0.7.0]=d5fce0b30d85b1a2d34e3d916573241fa4ec36d1
    [0.8.0]=45853eadea31fc4de60337a8d444fd2262f8616d
)

# Writes the sources of release VERSION into the folder TO.
extract_release() {
    local version=$1 to=$2 commit=${RELEASE_COMMITS[$1]:-}
    if [[ -z $commit ]]; then
        printf '%s is not a released version; the releases are %s\n' "$version" "${!RELEASE_COMMITS[*]}" >&2
        return 1
    fi
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        printf 'release %s is commit %s, which this clone does not have: run git fetch --unshallow\n' "$version" "$commit" >&2
        return 1
    fi
    mkdir -p "$to"
    # Use the current time as mtime, or Cargo would consider another release's artifacts up to date.
    git archive "$commit" | tar --extract --touch --directory "$to"
    # The directory may be inside this workspace, but must not be treated as a member of it.
    grep --quiet '^\[workspace]' "$to/Cargo.toml" || printf '\n[workspace]\n' >>"$to/Cargo.toml"
}
