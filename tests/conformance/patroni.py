#!/usr/bin/env python3
"""Checks that Patroni, backed by ConureDB, keeps one primary of three PostgreSQL servers when leaders are killed.

    tests/conformance/patroni.py [DIR]     DIR contains a prebuilt conure-db (default target/release)

Needs PostgreSQL's programs (Debian: postgresql, without a cluster of its own), and `patroni` on the PATH (PyPI:
patroni[etcd3] psycopg2-binary). PostgreSQL refuses to run as root, so under root Patroni runs as the user `postgres`.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

NODES = range(3)
TIMEOUT_S = 90.0
# The TTL of the primary's leader key. This is the minimum that Patroni allows.
TTL_S = 20


PORTS: dict[tuple[str, int], int] = {}


def port(service: str, node: int) -> int:
    """Returns a free port, the same on every call with these arguments."""
    if (service, node) not in PORTS:
        with socket.create_server(("127.0.0.1", 0)) as free:
            PORTS[service, node] = free.getsockname()[1]
    return PORTS[service, node]


def address_of(service: str, node: int) -> str:
    return f"127.0.0.1:{port(service, node)}"


class Testbed:
    def __init__(self, folder: Path, conure_db: Path) -> None:
        self.folder = folder
        self.conure_db = conure_db
        self.stores: dict[int, subprocess.Popen[bytes]] = {}
        self.patronis: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        with open(self.folder / f"{name}.log", "ab") as log:
            # In its own process group, so that it can be killed with its children.
            return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    def start_store(self, node: int) -> None:
        cluster = ",".join(address_of("raft", other) for other in NODES)
        flags = [
            f"--cluster={cluster}",
            f"--node-id=node{node}",
            f"--data-dir={self.folder}/store{node}",
            f"--raft-addr={address_of('raft', node)}",
            f"--http-addr={address_of('http', node)}",
            f"--etcd-addr={address_of('etcd', node)}",
        ]
        self.stores[node] = self.start(f"store{node}", [str(self.conure_db), *flags])

    def start_patroni(self, node: int) -> None:
        home = self.folder / f"postgres{node}"
        home.mkdir(exist_ok=True)
        address = address_of("postgres", node)
        trust = [f"host {what} all 127.0.0.1/32 trust" for what in ("all", "replication")]
        settings = {
            "scope": "demo",
            "name": f"p{node}",
            "restapi": {"listen": address_of("patroni", node), "connect_address": address_of("patroni", node)},
            "etcd3": {"hosts": [address_of("etcd", other) for other in NODES]},
            "bootstrap": {
                "dcs": {"ttl": TTL_S, "loop_wait": 4, "retry_timeout": 6},
                "initdb": [{"encoding": "UTF8"}],
                "pg_hba": trust,
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": f"{home}/data",
                "bin_dir": str(postgres_programs()),
                "pgpass": f"{home}/pgpass",
                "pg_hba": trust,
                "parameters": {"unix_socket_directories": str(home)},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            },
        }
        # JSON is YAML.
        (home / "patroni.yml").write_text(json.dumps(settings))
        command = [shutil.which("patroni") or "patroni", f"{home}/patroni.yml"]
        if os.getuid() == 0:
            subprocess.run(["chown", "-R", "postgres", str(home)], check=True)
            command = ["runuser", "-u", "postgres", "--", *command]
        self.patronis[node] = self.start(f"patroni{node}", command)

    def leader(self) -> int:
        """Waits for a ConureDB leader and returns its number."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            for node in NODES:
                try:
                    with urlopen(f"http://{address_of('http', node)}/status", timeout=5) as response:
                        leader = json.load(response)["leader_id"]
                except URLError, OSError:
                    continue
                if leader:
                    return int(leader.removeprefix("node"))
            time.sleep(0.1)
        raise AssertionError("timed out waiting for a ConureDB leader")

    def primaries(self) -> list[int]:
        """Returns the PostgreSQL servers that accept writes."""
        query = "SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off'"

        def accepts_writes(node: int) -> bool:
            url = f"postgresql://postgres@{address_of('postgres', node)}/?connect_timeout=2"
            result = subprocess.run([postgres_programs() / "psql", "-AtXc", query, url], capture_output=True)
            return result.stdout == b"t\n"

        return [node for node in NODES if accepts_writes(node)]

    def await_primary(self, other_than: int | None = None) -> int:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            primaries = self.primaries()
            assert len(primaries) <= 1, f"several primaries: {primaries}"
            if primaries and primaries != [other_than]:
                return primaries[0]
            time.sleep(0.2)
        raise AssertionError("timed out waiting for a primary")

    def await_patronis(self) -> None:
        """Waits until every Patroni reports that its PostgreSQL server is running."""
        deadline = time.monotonic() + TIMEOUT_S
        for node in NODES:
            while True:
                try:
                    with urlopen(f"http://{address_of('patroni', node)}/health", timeout=5):
                        break
                except (URLError, OSError) as error:
                    assert time.monotonic() < deadline, f"p{node} is not running: {error}"
                    time.sleep(0.2)

    def kill_server(self, node: int) -> None:
        """Simulates a power loss. PostgreSQL is killed too, or it would outlive Patroni and remain a primary."""
        kill(self.patronis[node])
        postmaster = self.folder / f"postgres{node}/data/postmaster.pid"
        if postmaster.exists():
            pid = postmaster.read_text().split()[0]
            # The PID file may be stale.
            if Path(f"/proc/{pid}/comm").exists() and Path(f"/proc/{pid}/comm").read_text() == "postgres\n":
                os.kill(int(pid), signal.SIGKILL)

    def stop(self) -> None:
        for node in self.patronis:
            self.kill_server(node)
        for store in self.stores.values():
            kill(store)


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kills the process and its process group."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def postgres_programs() -> Path:
    newest = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    found = newest[-1] if newest else shutil.which("postgres")
    assert found, "PostgreSQL's programs are missing: install the Debian package postgresql"
    return Path(found).parent


def run_scenario(testbed: Testbed) -> None:
    for node in NODES:
        testbed.start_store(node)
    for node in NODES:
        testbed.start_patroni(node)
    primary = testbed.await_primary()
    testbed.await_patronis()
    print(f"p{primary} is the primary")

    for _ in NODES:
        leader = testbed.leader()
        kill(testbed.stores[leader])
        until = time.monotonic() + 1.5 * TTL_S
        while time.monotonic() < until:
            assert testbed.primaries() == [primary], "the primary must not change during a ConureDB failover"
            time.sleep(0.2)
        testbed.start_store(leader)
        print(f"node{leader}, ConureDB's leader, was killed: p{primary} is still the only primary")

    killed, since = primary, time.monotonic()
    testbed.kill_server(primary)
    primary = testbed.await_primary(other_than=killed)
    print(f"p{killed} was killed: p{primary} became the primary after {time.monotonic() - since:.0f} s")
    testbed.start_patroni(killed)
    testbed.await_patronis()
    assert testbed.primaries() == [primary], "the restarted server must become a replica"


def main() -> None:
    programs = Path(sys.argv[1] if len(sys.argv) > 1 else "target/release")
    with tempfile.TemporaryDirectory(prefix="conuredb-patroni.") as folder:
        os.chmod(folder, 0o755)
        testbed = Testbed(Path(folder), (programs / "conure-db").resolve())
        try:
            run_scenario(testbed)
        except BaseException:
            kept = tempfile.mkdtemp(prefix="conuredb-patroni-logs.")
            for log in Path(folder).glob("*.log"):
                shutil.copy(log, kept)
            print(f"the logs are in {kept}", file=sys.stderr)
            raise
        finally:
            testbed.stop()


if __name__ == "__main__":
    main()
