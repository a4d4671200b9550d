"""The generated blocks of the documentation. Each function returns the block that has its name."""

import math
import re
from collections.abc import Callable, Iterable
from typing import Any

from measurements import MEASUREMENTS, ROUND_TRIP_MS, SYNC_MS, Results, group

MIB = 2**20


def fill(page: str, blocks: dict[str, str]) -> str:
    """Replaces the text between each `<!-- generated: NAME -->` and the next `<!-- end -->`."""
    for name, block in blocks.items():
        found = re.search(rf"<!-- generated: {name} -->\n(.*?)<!-- end -->", page, re.DOTALL)
        if not found:
            raise ValueError(f"the page has no block `<!-- generated: {name} -->`")
        page = f"{page[: found.start(1)]}\n{block}\n\n{page[found.end(1) :]}"
    return page


def number(value: float, digits: int = 3) -> str:
    """Formats a number with this many significant digits."""
    if value == 0:
        return "0"
    rounded = float(f"{value:.{digits}g}")
    return f"{rounded:,.{max(0, digits - 1 - math.floor(math.log10(abs(rounded))))}f}"


def table(header: list[str], rows: Iterable[list[str | float]]) -> str:
    """Formats a Markdown table whose first column is text, and whose other columns are aligned to the right."""
    cells = [[cell if isinstance(cell, str) else number(cell) for cell in row] for row in rows]
    head, *body = (f"| {' | '.join(row)} |" for row in [header, *cells])
    return "\n".join([head, "|---|" + "---:|" * (len(header) - 1), *body])


def both(result: Any, field: str, divisor: float = 1) -> str:
    """Formats a field of ConureDB and of the system that it was compared with."""
    return " / ".join(number(row[field] / divisor) for row in result["results"])


def rate(result: Any) -> list[str | float]:
    return [both(result, "throughput_per_s"), result["ratios"].get("throughput", "")]


def latency(result: Any) -> list[str | float]:
    return [both(result, "p50_us", 1e3), both(result, "p99_us", 1e3)]


def environment(results: Results) -> str:
    run, minutes = results["run"], sum(results[name]["seconds"] for name in MEASUREMENTS) / 60
    etcd = results["loopback/put, 1 client"]["etcd_version"]
    return (
        f"Measured on {run['date']} in {minutes:.0f} minutes: the release build of `{run['commit']}` against etcd"
        f" {etcd}.\nMachine: {run['cores']} cores of an {run['processor']}, {run['memory_gib']} GiB of memory, Linux"
        f" {run['kernel']}."
    )


def loopback(results: Results) -> str:
    rows: list[list[str | float]] = [
        [label, *rate(result), *latency(result), both(result, "cpu_us_per_op")]
        for label, result in group(results, "loopback").items()
    ]
    return table(["ConureDB / etcd", "Operations/s", "×", "p50, ms", "p99, ms", "CPU of all nodes, µs"], rows)


def open_loop(results: Results) -> str:
    rows: list[list[str | float]] = [
        [label, both(result, "throughput_per_s"), "", *latency(result)]
        for label, result in group(results, "open").items()
    ]
    for label, result in group(results, "capacity").items():
        rows.append([f"{label}: the highest rate with p99 under 10 ms", *rate(result), *latency(result)])
    return table(["ConureDB / etcd", "Operations/s", "×", "p50, ms", "p99, ms"], rows)


def distance(results: Results) -> str:
    rows: list[list[str | float]] = []
    for place, round_trip in ROUND_TRIP_MS.items():
        for label, result in group(results, place).items():
            bound = round_trip + (SYNC_MS if result["results"][0]["op"] == "put" else 0)
            rows.append([f"{place}: {label}", *rate(result), str(bound), *latency(result)])
    return table(["ConureDB / etcd", "Operations/s", "×", "Bound, ms", "p50, ms", "p99, ms"], rows)


def cold(results: Results) -> str:
    rows: list[list[str | float]] = [
        [label, *rate(result), *(both(result, f"{field}_us", 1e3) for field in ["p99", "cached_get_p50", "livez_p50"])]
        for label, result in group(results, "cold").items()
    ]
    return table(["ConureDB / etcd", "Operations/s", "×", "p99, ms", "Cached get, p50", "`/livez`, p50"], rows)


def cloud(results: Results) -> str:
    labels = {
        "steady": "1,000 puts per second",
        "flood": "a flood of 400,000 puts",
        "restart": "all nodes crash after it, until the first put",
        "list": "list all keys then",
        "snapshot": "`snapshot save`",
        "replace": "replace a member, until it serves",
    }
    rows: list[list[str | float]] = []
    for phase, label in labels.items():
        pair = [row for row in results["cloud"]["results"] if row["phase"] == phase]
        fields = ["seconds", "puts_per_s", "put_p99_ms", "disk_requests"]
        cells = (both({"results": pair}, field) if pair[0][field] else "" for field in fields)
        rows.append([label, *cells, " / ".join(str(row["errors"]) for row in pair)])
    return table(["ConureDB / etcd", "Seconds", "Puts/s", "Put p99, ms", "Disk requests", "Errors"], rows)


def memory(results: Results) -> str:
    rows: list[list[str | float]] = [
        [f"after {label}", both(result, "rss_bytes", MIB), result["ratios"]["rss"]]
        for label, result in group(results, "memory").items()
    ]
    return table(["ConureDB / etcd", "Resident MiB per node", "×"], rows)


def kubernetes(results: Results) -> str:
    rows: list[list[str | float]] = [
        [label, *rate(result), *latency(result), both(result, "page_p50_us", 1e3), both(result, "rss_bytes", MIB)]
        for label, result in group(results, "kubernetes").items()
    ]
    return table(["ConureDB / etcd", "Operations/s", "×", "p50, ms", "p99, ms", "List page, p50", "MiB"], rows)


def counters(results: Results) -> str:
    rows: list[list[str | float]] = [
        [label, *rate(result), *latency(result)] for label, result in group(results, "counter").items()
    ]
    return table(["ConureDB / etcd", "Increments/s", "×", "p50, ms", "p99, ms"], rows)


def neighbors(results: Results) -> str:
    labels = {
        "idle": "nothing",
        "large-puts": "puts of 1 MB",
        "transactions": "transactions of 128 puts",
        "full-lists": "lists of all keys",
        "sorted-lists": "sorted lists",
        "range-compares": "transactions that compare all keys",
        "lists-in-writes": "transactions that put and sort",
    }
    rows: list[list[str | float]] = []
    for load, label in labels.items():
        pair = [row for row in results["neighbors"]["results"] if row["load"] == load]
        latencies = (" / ".join(number(row["p99_ms"][probe]) for row in pair) for probe in range(3))
        failures = (" / ".join(str(row[field]) for row in pair) for field in ["errors", "lost_leases"])
        rows.append([label, both({"results": pair}, "noisy_per_s"), *latencies, *failures])
    return table(["The noisy user sends", "Its requests/s", "Put", "Get", "Renewal", "Errors", "Lost leases"], rows)


def features(results: Results) -> str:
    rows: list[list[str | float]] = []
    for label, result in group(results, "feature").items():
        ratios, (plain, other) = result["ratios"], result["results"]
        extra_mib = round((other["rss_bytes"] - plain["rss_bytes"]) / MIB)
        rows.append([label, 1 / ratios["throughput"], ratios["p99"], ratios["cpu_per_op"], str(extra_mib)])
    return table(["Feature", "Put throughput", "p99", "CPU per put", "Extra memory, MiB"], rows)


def background(results: Results) -> str:
    labels = {
        "stream": "streaming a range",
        "backup": "downloading a backup",
        "watch": "1,000 watchers",
        "compact": "file compaction",
        "join": "adding a node",
    }
    rows: list[list[str | float]] = [
        [
            labels[row["work"]],
            f"{number(row['work_per_s'])} {row['work_unit']}",
            row["throughput_ratio"],
            row["p99_ratio"],
            str(round(row["memory_grew_bytes"] / MIB)),
        ]
        for row in results["beside"]["results"]
    ]
    return table(["Work", "Rate", "Put throughput", "p99", "Extra memory, MiB"], rows)


def failover(results: Results) -> str:
    plain = results["failover"]["failover"]
    events = {
        "leadership transfer": plain["transfers"],
        "SIGTERM": plain["terminations"],
        "`kill -9`": plain["kills"],
        "`kill -9`, with 1 GiB in memory": results["failover with a full cache"]["failover"]["kills"],
        "`kill -9`, with lease reads": results["failover with lease reads"]["failover"]["kills"],
        "the leader's machine is disconnected": results["disconnection"],
        "the leader's process hangs": plain["hangs"],
    }
    rows: list[list[str | float]] = [
        [label, str(event["count"]), event["median_ms"], event["max_ms"], str(event["errors"])]
        for label, event in events.items()
    ]
    return table(["Event", "Count", "Median, ms", "Maximum, ms", "Failed writes"], rows)


def kvs(results: Results) -> str:
    labels = {
        "one client, p50": "write latency, p50",
        "one client, both peers paused, p50": "write latency while both peers are paused, p50",
        "quiet, p50": "replication delay when idle, p50",
        "quiet, p99": "replication delay when idle, p99",
        "spread, p99": "replication delay among ten nodes at 200 writes/s, p99",
        "join, 200000 keys": "a new node receives 200,000 keys",
        "convergence of 10 changed keys": "a node catches up on 10 changes among them",
        "peer traffic for 10 changed keys": "the traffic for those changes",
        "convergence after missing 100000 deletions": "a node catches up on 100,000 deletions",
        "idle, memory of a node": "memory of an idle node",
    }
    cells = {row["work"]: f"{number(row['value'])} {row['unit']}" for row in results["kvs"]["results"]}
    return table(["Measurement", "Result"], ([label, cells[work]] for work, label in labels.items()))


def storage(results: Results) -> str:
    rows: list[list[str | float]] = []
    for size, result in group(results, "storage").items():
        lmdb = {row["work"]: row["value"] for row in result["results"] if row["engine"] == "lmdb"}
        for row in result["results"]:
            if row["engine"] == "conure":
                work = row["work"]
                ratio = result["ratios"].get(work, {}).get("lmdb", "")
                # A rate is better if it is higher, and a time or size if it is lower.
                is_ahead = (row["value"] > lmdb.get(work, 0)) == row["unit"].endswith("/s")
                if ratio and round(ratio, 2) != 1 and is_ahead != (ratio > 1):
                    ratio = f"{number(ratio)} (inconclusive)"
                rows.append([f"`{work}`", size, row["unit"], row["value"], lmdb.get(work, ""), ratio])
    return table(["Workload", "Values", "Unit", "ConureDB", "LMDB", "×"], rows)


def threads(results: Results) -> str:
    single_threads = ["consensus", "log", "storage", "checkpoint"]
    rows: list[list[str | float]] = []
    for label, result in group(results, "loopback").items():
        # One client does not fill batches, and stale gets are sent to a follower too.
        if label.endswith(("1 client", "follower")) or label.startswith("stale"):
            continue
        times = result["results"][0]["leader_us_per_op"]
        single = [times.get(name, 0) for name in single_threads]
        limit = number(1e6 / max(single), 2) if result["results"][0]["op"] in ["put", "txn"] else "by cores"
        cells = (f"{time:.1f}" for time in [sum(times.values()) - sum(single), *single])
        rows.append([label, *cells, number(1e6 / sum(times.values()), 2), limit])
    names = [f"`{name}`" for name in single_threads]
    return table(["Operation", "Workers", *names, "Per core and second", "Limit per second"], rows)


def headline(results: Results) -> str:
    measurements = {
        "Durable writes": "loopback/put, 64 clients",
        "Linearizable reads": "loopback/linearizable get, 64 clients",
        "Durable writes across zones (1 ms round trip, 2 ms sync)": "zones/put, 64 clients",
        "Durable writes across regions (30 ms round trip)": "regions/put, 64 clients",
    }
    rows: list[list[str | float]] = [
        [label, *(f"{number(row['throughput_per_s'])}/s" for row in results[name]["results"])]
        for label, name in measurements.items()
    ]
    killed, disconnected = results["failover"]["failover"]["kills"], results["disconnection"]
    return (
        f"{table(['', 'ConureDB', 'etcd ' + results[measurements['Durable writes']]['etcd_version']], rows)}\n\n"
        f"Writes resume a median of {killed['median_ms']:.0f} ms after the leader is killed, and"
        f" {disconnected['median_ms'] / 1e3:.1f} s after its machine becomes unreachable."
    )


PAGES: dict[str, list[Callable[[Results], str]]] = {
    "README.md": [headline],
    "docs/SIZING.md": [threads],
    "docs/BENCHMARKS.md": [
        environment,
        loopback,
        open_loop,
        distance,
        cold,
        cloud,
        memory,
        kubernetes,
        counters,
        neighbors,
        features,
        background,
        failover,
        kvs,
        storage,
    ],
}
