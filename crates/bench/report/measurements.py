"""The published measurements. Each is a command whose output ends with a line of JSON."""

from typing import Any

Results = dict[str, Any]
"""The JSON of each measurement by name, and a description of the run under "run"."""

SYNC_MS = 2
ROUND_TRIP_MS = {"zones": 1, "regions": 30}

CLUSTER = "conure-bench cluster --json --seconds 2"
VS_ETCD = f"{CLUSTER} --via grpc --vs etcd"
MEMORY = "conure-bench cluster --json --via grpc --vs etcd --rounds 1"
LOOPBACK = f"{VS_ETCD} --keys 20000 --rounds 5"
MANY_LEASES = f"{VS_ETCD} --rounds 3 --warmup 2 --op keep-alive --clients 4 --leases 1600"
CAPACITY = f"{VS_ETCD} --keys 20000 --rounds 3 --warmup 0 --clients 256 --max-p99-ms 10"
DISTANT = f"{VS_ETCD} --keys 2000 --rounds 3 --warmup 0 --sync-ms {SYNC_MS}"
COLD = (
    f"{VS_ETCD} --nodes 1 --keys 100000 --value-bytes 1900 --set storage.cache_bytes=32MiB"
    f" --rounds 3 --warmup 0 --sync-ms {SYNC_MS} --read-ms 1"
)
FEATURE = f"{CLUSTER} --keys 20000 --rounds 5 --warmup 0"
STORAGE = "conure-bench storage --json --peers lmdb"

DISTANT_WORKLOADS = {
    "put, 1 client": "--op put --clients 1",
    "put, 64 clients": "--op put --clients 64",
    "linearizable get, 64 clients": "--op get --clients 64",
}
STORAGE_WORKLOADS = [
    "get_1t",
    "scan100_1t",
    "load_random",
    "load_sorted",
    "apply100_nosync",
    "log_apply100_p50",
    "file_random",
    "write_amp",
    "growth_churn",
    "growth_reader",
    "reopen_kill",
    "reopen_replay",
    "compact_ratio",
]
LARGE_VALUE_WORKLOADS = ["get_1t", "scan100_1t", "load_random", "log_apply100_p50", "file_random", "write_amp"]

MEASUREMENTS = {
    "loopback/put, 1 client": f"{LOOPBACK} --op put --clients 1",
    "loopback/put, 64 clients": f"{LOOPBACK} --op put",
    "loopback/put, 1,000 clients": f"{LOOPBACK} --op put --clients 1000",
    "loopback/linearizable get, 64 clients": f"{LOOPBACK} --op get",
    "loopback/stale get, 64 clients": f"{LOOPBACK} --op get-stale",
    "loopback/scan of 100 keys, 16 clients": f"{LOOPBACK} --op scan --clients 16 --warmup 0",
    "loopback/transaction of 100 puts, 16 clients": f"{LOOPBACK} --op txn --clients 16",
    "loopback/count of 200,000 keys, 4 clients": f"{VS_ETCD} --keys 200000 --rounds 3 --op count --clients 4",
    "loopback/put to 1,000 watchers, 1 client": f"{VS_ETCD} --rounds 3 --op watch --clients 1",
    "loopback/keep-alive, 1 client": f"{VS_ETCD} --rounds 3 --warmup 0 --op keep-alive --clients 1",
    "loopback/keep-alive, 64 clients": f"{VS_ETCD} --rounds 3 --warmup 0 --op keep-alive",
    "loopback/keep-alive, 6,400 leases on 4 streams": MANY_LEASES,
    "loopback/keep-alive, 6,400 leases through a follower": f"{MANY_LEASES} --spread follower",
    "loopback/put of 100 KB, 16 clients": f"{VS_ETCD} --keys 500 --rounds 3 --clients 16 --value-bytes 100000",
    "open/1,000 puts per second": f"{LOOPBACK} --warmup 0 --rate 1000",
    "capacity/put": f"{CAPACITY} --op put",
    "capacity/linearizable get": f"{CAPACITY} --op get",
    **{
        f"{place}/{workload}": f"{DISTANT} --rtt-ms {round_trip} {flags}"
        for place, round_trip in ROUND_TRIP_MS.items()
        for workload, flags in DISTANT_WORKLOADS.items()
    },
    "cold/put, 64 clients": f"{COLD} --op put",
    "cold/linearizable get, 64 clients": f"{COLD} --op get",
    "memory/200,000 puts to 20,000 keys": f"{MEMORY} --clients 256 --keys 20000 --ops 200000",
    "memory/a million puts to a million keys": f"{MEMORY} --op txn --clients 16 --keys 1000000 --ops 10000",
    "kubernetes/update, 64 clients": "conure-bench kubernetes --json --vs etcd --objects 20000 --updates 15000",
    "counter/one key, 64 clients": f"{CLUSTER} --vs etcd --keys 20000 --rounds 5 --op add",
    "neighbors": "conure-bench neighbors --json --vs etcd --rounds 1",
    "cloud": "conure-bench cloud --json --vs etcd --dir /dev/shm",
    "feature/TLS": f"{FEATURE} --vs tls",
    "feature/tokens": f"{FEATURE} --vs users",
    "feature/continuous backup to a directory": f"{FEATURE} --vs backup",
    "feature/encryption at rest": f"{FEATURE} --vs encrypted",
    "feature/KVS mode instead of Raft": f"{FEATURE} --vs kvs",
    "beside": "conure-bench beside --json --keys 100000 --seconds 2",
    "failover": "conure-soak failover --json --kills 9",
    "failover with lease reads": "conure-soak failover --json --kills 3 --lease",
    "failover with a full cache": "conure-soak failover --json --kills 3 --resident-mib 1024",
    "disconnection": "tests/cluster/silence.sh 9",
    "kvs": "conure-bench kvs --json --keys 200000",
    "storage/150 B": f"{STORAGE} --keys 1000000 --works {','.join(STORAGE_WORKLOADS)}",
    "storage/4 KiB": f"{STORAGE} --keys 50000 --value-bytes 4096 --works {','.join(LARGE_VALUE_WORKLOADS)}",
}


def group(results: Results, name: str) -> Results:
    """Returns the results of the measurements `name/label`, by label."""
    prefix = f"{name}/"
    return {key.removeprefix(prefix): results[key] for key in MEASUREMENTS if key.startswith(prefix)}
