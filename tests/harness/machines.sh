# shellcheck shell=bash
# Sourced by scripts that run each node in its own network namespace. Machine N is the namespace $HUB-N, with the
# address 10.77.0.N. It is attached through the link portN in the namespace $HUB, which reaches all machines. Each half
# of the machines is on its own bridge, and the link `cable` connects the two bridges.
#
# Set NODES first. Needs root, `ip` and a release build of conure-db. Namespaces, nodes and $WORK are removed on exit.

PROGRAM=$(realpath "${CARGO_TARGET_DIR:-target}/release/conure-db")
readonly PROGRAM
WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-machines.XXXXXX")
readonly WORK HUB=conure-$$
started=()

clean_up() {
    local status=$? node
    trap - EXIT
    if ((${#started[@]})); then
        kill -9 "${started[@]}" || true
        wait "${started[@]}" 2>/dev/null || true
    fi
    for ((node = 1; node <= NODES; node++)); do ip netns del "$HUB-$node" 2>/dev/null || true; done
    ip netns del "$HUB" 2>/dev/null || true
    if ((status)); then tail -n 3 "$WORK"/*.log >&2 || true; fi
    rm -rf "$WORK"
    exit "$status"
}
trap clean_up EXIT

create_network() {
    local node side
    ip netns add "$HUB"
    for side in left right; do
        ip -n "$HUB" link add "$side" type bridge
        ip -n "$HUB" link set "$side" up
    done
    ip -n "$HUB" link add cable type veth peer name cable-peer
    ip -n "$HUB" link set cable master left up
    ip -n "$HUB" link set cable-peer master right up
    ip -n "$HUB" address add 10.77.0.100/24 dev left
    for ((node = 1; node <= NODES; node++)); do
        side=$( ((node <= NODES / 2)) && echo left || echo right)
        ip netns add "$HUB-$node"
        ip -n "$HUB" link add "port$node" type veth peer name eth0 netns "$HUB-$node"
        ip -n "$HUB" link set "port$node" master "$side" up
        ip -n "$HUB-$node" address add "10.77.0.$node/24" dev eth0
        ip -n "$HUB-$node" link set eth0 up
        ip -n "$HUB-$node" link set lo up
    done
}

# start_at MACHINE ARGUMENT…: starts conure-db in the machine's namespace.
start_at() {
    ip netns exec "$HUB-$1" "$PROGRAM" "${@:2}" 2>"$WORK/node$1.log" &
    started+=($!)
}

# await TIMEOUT_MS COMMAND…: retries until the command succeeds, and prints the elapsed milliseconds.
await() {
    local limit=$1 since=${EPOCHREALTIME/./} elapsed=0
    shift
    until "$@"; do
        elapsed=$(((${EPOCHREALTIME/./} - since) / 1000))
        if ((elapsed > limit)); then
            printf 'timed out after %d ms waiting for: %s\n' "$limit" "$*" >&2
            return 1
        fi
    done
    printf '%d\n' $(((${EPOCHREALTIME/./} - since) / 1000))
}
