# shellcheck shell=bash disable=SC2034
# Sourced by scripts that test against one node. Provides the directory $WORK; on exit, stops the node and removes it.
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-try.XXXXXX")
readonly WORK
NODE=

clean_up() {
    local status=$?
    trap - EXIT
    if [[ $NODE ]]; then
        kill "$NODE" 2>/dev/null || true
        wait "$NODE" 2>/dev/null || true
    fi
    rm -rf "$WORK"
    exit "$status"
}
trap clean_up EXIT

# start_node BINARY: starts a demo node on ports that the OS assigns, and sets SERVER to its URL.
start_node() {
    "$1" demo --nodes 1 --no-shell >"$WORK/stdout" 2>"$WORK/log" &
    NODE=$!
    until SERVER=$(grep --max-count 1 --only-matching 'http://[0-9.:]*' "$WORK/stdout"); do
        if ! kill -0 "$NODE" 2>/dev/null; then
            cat "$WORK/log" >&2
            return 1
        fi
        sleep 0.1
    done
}
