#!/usr/bin/env bash
# The leader of three nodes loses its cable, again and again. A write through a follower, sent right after that, has to succeed at the
# next leader. Prints how long that took.
#
#   tests/silence.sh [TIMES]      20 by default
#
# Needs `curl`, and what tests/machines.sh needs.
set -euo pipefail

cd "$(dirname "$0")/.."
readonly TIMES=${1:-20} NODES=3
# shellcheck source=tests/machines.sh
. tests/machines.sh

# ask NODE PATH [FLAG…]
ask() { ip netns exec "$HUB" curl --silent --fail --max-time 10 "${@:3}" "http://10.77.0.$1:8081$2"; }
put() { ask "$1" /kv/key --request PUT --data "$2" --header "Idempotency-Key: $2:1" >/dev/null; }
leader() { ask 1 /raft/config | sed -n 's/.*"leader":"10.77.0.\([0-9]\).*/\1/p'; }

# Whether all nodes vote, and each reads the value.
all_have() {
    local node
    for ((node = 1; node <= NODES; node++)); do
        [[ $(ask "$node" /kv/key) == "$1" ]] || return 1
        [[ $(ask "$node" /metrics) == *"voters $NODES"* ]] || return 1
    done
}

lay_cables
for ((node = 1; node <= NODES; node++)); do
    seeds=()
    if ((node > 1)); then seeds=(--bootstrap=false --seeds http://10.77.0.1:8081); fi
    start_at "$node" --node-id "node$node" --data-dir "$WORK/node$node" \
        --raft-addr "10.77.0.$node:7001" --http-addr "10.77.0.$node:8081" "${seeds[@]}"
done
await 30000 put 1 after-0 >/dev/null

for ((turn = 1; turn <= TIMES; turn++)); do
    await 30000 all_have "after-$((turn - 1))" >/dev/null
    silent=$(leader)
    follower=$((silent % NODES + 1))
    put "$follower" "before-$turn"
    since=${EPOCHREALTIME/./}
    ip -n "$HUB" link set "port$silent" down
    put "$follower" "after-$turn"
    printf '%d\n' $(((${EPOCHREALTIME/./} - since) / 1000)) >>"$WORK/times"
    ip -n "$HUB" link set "port$silent" up
done
await 30000 all_have "after-$TIMES" >/dev/null

mapfile -t times < <(sort --numeric-sort "$WORK/times")
printf '%d silent leaders: a write waited %d ms (median), %d ms (longest)\n' "$TIMES" "${times[TIMES / 2]}" "${times[-1]}"
