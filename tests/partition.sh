#!/usr/bin/env bash
# Ten nodes of an eventually consistent store, each with a network of its own, are cut in two halves. Both take writes, some
# of them to the same keys. When the halves are joined again, all nodes have to have the same within seconds.
#
#   tests/partition.sh [SECONDS]      for how long they are apart, 10 by default
#
# Needs `curl`, and what tests/machines.sh needs.
set -euo pipefail

cd "$(dirname "$0")/.."
readonly APART=${1:-10} NODES=10 WRITES=2000 SHARED=500 PORT=8080
readonly WITHIN_MS=3000
# shellcheck source=tests/machines.sh
. tests/machines.sh

address() { printf '10.77.0.%d:%d' "$1" "$PORT"; }

start() {
    local file=$WORK/node$1.yaml
    printf 'node_id: node%d\nbind_address: 10.77.0.%d\nport: %d\ndata_dir: %s\nseed_nodes: ["%s"]\n' \
        "$1" "$1" "$PORT" "$WORK" "$(address 1)" >"$file"
    start_at "$1" kvs "$file"
}

# ask PATH: what each node answers, a line each.
ask() {
    local node urls=()
    for ((node = 1; node <= NODES; node++)); do urls+=("http://$(address "$node")$1"); done
    ip netns exec "$HUB" curl --silent --max-time 2 --write-out '\n' "${urls[@]}" || true
}

# equal PATH PATTERN: whether all nodes answer the same, and it has the pattern.
equal() {
    local answers
    answers=$(ask "$1" | grep . | sort | uniq -c)
    [[ $answers =~ ^\ *$NODES\  && $answers =~ $2 ]]
}

# Whether each node knows of all others.
all_met() { (($(ask /health | grep -c "\"member_count\":$NODES,") == NODES)); }

# Writes at a node, the first ones to keys that the other half writes, too; says how many were acknowledged.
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

lay_cables
for ((node = 1; node <= NODES; node++)); do start "$node"; done
await 30000 all_met >/dev/null

ip -n "$HUB" link set cable down
since=$SECONDS
for ((node = 1; node <= NODES; node++)); do write "$node" >"$WORK/acknowledged$node" & writers+=($!); done
wait "${writers[@]}"
acknowledged=$(($(cat "$WORK"/acknowledged* | paste -sd+)))
if ((acknowledged != NODES * WRITES)); then
    printf 'of %d writes in two halves %d were acknowledged\n' $((NODES * WRITES)) "$acknowledged" >&2
    exit 1
fi
while ((SECONDS - since < APART)); do sleep 0.1; done

ip -n "$HUB" link set cable up
took=$(await "$WITHIN_MS" equal /members/digest "\"keys\":$((NODES * WRITES - SHARED)),") || {
    ask /members/digest >&2
    exit 1
}
printf '%d writes in two halves, %d keys in both: all nodes were equal %d ms after they met again\n' \
    "$acknowledged" "$SHARED" "$took"
