"""Builds the release, runs every published benchmark, and rewrites the tables and the chart in the documentation."""

import argparse
import datetime
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from chart import chart
from measurements import MEASUREMENTS, Results
from pages import PAGES, fill

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
RESULTS_FILE = TARGET / "benchmarks.json"
BUILD = "cargo build --release --locked --workspace --bins --features conure-bench/bench-peers"


def output_of(command: str) -> str:
    """Runs a command in the repository, and returns the last line of its standard output. Exits if it fails."""
    finished = subprocess.run(command.split(), cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if finished.returncode != 0:
        sys.exit(f"`{command}` failed with status {finished.returncode}; fix the cause, then continue with --resume")
    return finished.stdout.strip().rpartition("\n")[2]


def check_prerequisites() -> None:
    missing = [program for program in ["cargo", "curl", "git", "go", "ip", "mkfs.ext4"] if not shutil.which(program)]
    if missing:
        sys.exit(f"the benchmarks need these programs in PATH: {', '.join(missing)}")
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        sys.exit("the benchmarks need root and /dev/fuse, for network namespaces and the slow disk")
    overrides = [name for name in os.environ if name.startswith("CARGO_PROFILE_RELEASE_") or name == "RUSTFLAGS"]
    if overrides:
        sys.exit(f"the published results are of the plain release build; unset {', '.join(overrides)}")


def describe_run() -> dict[str, str]:
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "date": datetime.date.today().isoformat(),
        "commit": output_of("git rev-parse --short HEAD"),
        "processor": processor[1] if processor else platform.machine(),
        "cores": str(len(os.sched_getaffinity(0))),
        "memory_gib": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f}",
        "kernel": platform.release().partition("-")[0],
    }


def measure(results: Results) -> None:
    """Runs the measurements that `results` lacks, and saves the results after each."""
    pending = {name: command for name, command in MEASUREMENTS.items() if name not in results}
    if not pending:
        return
    check_prerequisites()
    output_of(BUILD)
    etcd = output_of("tests/conformance/etcd.sh")
    os.environ["PATH"] = os.pathsep.join([str(TARGET / "release"), etcd, os.environ["PATH"]])
    results.setdefault("run", describe_run())
    for name, command in pending.items():
        print(f"==> {name}: {command}", file=sys.stderr, flush=True)
        started = time.monotonic()
        os.sync()  # so that the previous measurement leaves no work for the disk
        results[name] = json.loads(output_of(command)) | {"seconds": time.monotonic() - started}
        RESULTS_FILE.write_text(json.dumps(results, indent=1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--resume", action="store_true", help=f"keep the results in {RESULTS_FILE}")
    resume = parser.parse_args().resume and RESULTS_FILE.exists()
    results: Results = json.loads(RESULTS_FILE.read_text()) if resume else {}
    measure(results)
    for name, blocks in PAGES.items():
        page = ROOT / name
        page.write_text(fill(page.read_text(), {block.__name__: block(results) for block in blocks}))
    (ROOT / "docs/benchmarks.svg").write_text(chart(results))


if __name__ == "__main__":
    main()
