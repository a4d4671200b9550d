#!/usr/bin/env bash
# Partitions ten nodes of an eventually consistent store, each in its own network namespace, into two halves. Both
# halves accept writes, some to the same keys. After the partition heals, all nodes must converge within seconds.
#
#   tests/cluster/partition.sh [SECONDS]      duration of the partition, 10 by default
#
# Needs `curl`, and the prerequisites of tests/harness/machines.sh.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly PARTITION_S=${1:-10} NODES=10 WRITES=2000 SHARED=500 PORT=8080
readonly CONVERGENCE_TIMEOUT_MS=3000
# shellcheck source=tests/harness/machines.sh
. tests/harness/machines.sh

address() { printf '10.77.0.%d:%d' "$1" "$PORT"; }

start() {
    local file=$WORK/node$1.yaml
    printf 'node_id: node%d\nbind_address: 10.77.0.%d\nport: %d\ndata_dir: %s\nseed_nodes: ["%s"]\n' \
        "$1" "$1" "$PORT" "$WORK" "$(address 1)" >"$file"
    start_at "$1" kvs "$file"
}

# get_all PATH [FORMAT]: prints each node's response, one per line, followed by curl's FORMAT.
get_all() {
    local node urls=()
    for ((node = 1; node <= NODES; node++)); do urls+=("http://$(address "$node")$1"); done
    ip netns exec "$HUB" curl --silent --max-time 2 --write-out "${2:-}\n" "${urls[@]}" || true
}

# all_agree PATH PATTERN: succeeds if all nodes return the same response and it matches PATTERN.
all_agree() {
    local responses
    responses=$(get_all "$1" | grep . | sort | uniq -c)
    [[ $responses =~ ^\ *$NODES\  && $responses =~ $2 ]]
}

# Succeeds if every node knows all members and accepts writes. It learns the members before its initial sync has finished.
all_joined() {
    (($(get_all /health | grep -c "\"member_count\":$NODES,") == NODES)) &&
        (($(get_all /readyz 'status %{http_code}' | grep -c 'status 200$') == NODES))
}

# Writes keys through a node and prints how many were acknowledged. The first node of each half writes the shared keys
# first.
write() {
    local node=$1 number key
    for ((number = 0; number < WRITES; number++)); do
        key=of/$node/$number
        if ((node % (NODES / 2) == 1 && number < SHARED)); then key=shared/$number; fi
        if ((number)); then echo next; fi
        printf 'url = "http://%s/kv/%s"\nrequest = PUT\ndata = "{\\"by\\":%d}"\n' "$(address "$node")" "$key" "$node"
        printf 'output = /dev/null\nwrite-out = "%%{http_code}\\n"\n'
    done >"$WORK/writes$node"
    ip netns exec "$HUB-$node" curl --silent --config "$WORK/writes$node" | grep -c '^200$'
}

create_network
for ((node = 1; node <= NODES; node++)); do start "$node"; done
await 30000 all_joined >/dev/null

ip -n "$HUB" link set cable down
since=$SECONDS
for ((node = 1; node <= NODES; node++)); do write "$node" >"$WORK/acknowledged$node" & writers+=($!); done
wait "${writers[@]}"
acknowledged=$(($(cat "$WORK"/acknowledged* | paste -sd+)))
if ((acknowledged != NODES * WRITES)); then
    printf '%d writes were sent during the partition, but only %d were acknowledged\n' $((NODES * WRITES)) "$acknowledged" >&2
    exit 1
fi
while ((SECONDS - since < PARTITION_S)); do sleep 0.1; done

ip -n "$HUB" link set cable up
took=$(await "$CONVERGENCE_TIMEOUT_MS" all_agree /members/digest "\"keys\":$((NODES * WRITES - SHARED)),") || {
    get_all /members/digest >&2
    exit 1
}
printf '%d writes during the partition, %d conflicting keys: all nodes converged %d ms after it healed\n' \
    "$acknowledged" "$SHARED" "$took"
