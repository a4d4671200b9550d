#!/usr/bin/env bash
# Repeatedly disconnects the leader of three nodes from the network. A write sent through a follower immediately
# afterwards must succeed under the next leader. Prints how long these writes took, as JSON.
#
#   tests/cluster/silence.sh [TIMES [FLAG…]]      20 times by default
#
# The flags are passed to the nodes, such as --set=raft.election_timeout_min=300ms.
#
# Needs `curl`, and the prerequisites of tests/harness/machines.sh.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly TIMES=${1:-20} NODES=3
# shellcheck source=tests/harness/machines.sh
. tests/harness/machines.sh

# request NODE PATH [FLAG…]
request() { ip netns exec "$HUB" curl --silent --fail --max-time 10 "${@:3}" "http://10.77.0.$1:8081$2"; }
put() { request "$1" /kv/key --request PUT --data "$2" --header "Idempotency-Key: $2:1" >/dev/null; }
leader() { request 1 /raft/config | sed -n 's/.*"leader":"10.77.0.\([0-9]\).*/\1/p'; }

# Succeeds if all nodes are voters and each returns the given value.
all_have() {
    local node
    for ((node = 1; node <= NODES; node++)); do
        [[ $(request "$node" /kv/key) == "$1" ]] || return 1
        [[ $(request "$node" /metrics) == *"voters $NODES"* ]] || return 1
    done
}

create_network
for ((node = 1; node <= NODES; node++)); do
    seeds=()
    if ((node > 1)); then seeds=(--bootstrap=false --seeds http://10.77.0.1:8081); fi
    start_at "$node" --node-id "node$node" --data-dir "$WORK/node$node" --open \
        --raft-addr "10.77.0.$node:7001" --http-addr "10.77.0.$node:8081" "${seeds[@]}" "${@:2}"
done
await 30000 put 1 after-0 >/dev/null

for ((round = 1; round <= TIMES; round++)); do
    await 30000 all_have "after-$((round - 1))" >/dev/null
    old_leader=$(leader)
    follower=$((old_leader % NODES + 1))
    put "$follower" "before-$round"
    since=${EPOCHREALTIME/./}
    ip -n "$HUB" link set "port$old_leader" down
    put "$follower" "after-$round"
    printf '%d\n' $(((${EPOCHREALTIME/./} - since) / 1000)) >>"$WORK/times"
    ip -n "$HUB" link set "port$old_leader" up
done
await 30000 all_have "after-$TIMES" >/dev/null

mapfile -t times < <(sort --numeric-sort "$WORK/times")
# A failed write would have ended the script.
printf '{"count":%d,"median_ms":%d,"max_ms":%d,"errors":0}\n' "$TIMES" "${times[TIMES / 2]}" "${times[-1]}"
