"""Fixtures: a Kubernetes cluster shared by all scenarios, and one Helm release per scenario."""

import itertools
import json
import logging
import os
import shlex
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest

from kube.agent import Agent
from kube.names import addresses
from kube.network import create_bridge
from kube.plane import Plane
from writer import PREFIX, Writer

CHARTS = Path(__file__).parents[3] / "charts"
NAME = "mydb-conuredb"
# The maximum time without an acknowledged write while nodes are replaced. A node without a leader rejects a write after
# 2.4 s.
GAP_S = 3.0
T = TypeVar("T")
# At level INFO, this logger records every request to the API server.
logging.getLogger("httpx2").setLevel(logging.WARNING)
_numbers = itertools.count(1)


def until(what: str, poll: Callable[[], T | None], timeout_s: float = 60) -> T:
    """Polls until the result is truthy and returns it. On timeout, fails with a message that names `what`."""
    deadline = time.monotonic() + timeout_s
    while not (found := poll()):
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s waiting for: {what}"
        time.sleep(0.1)
    return found


class Release:
    """The release `mydb` in its own namespace, with operator actions and fault injection."""

    def __init__(self, plane: Plane, agent: Agent, namespace: str) -> None:
        self.agent = agent
        self.namespace = namespace
        self._environment = {
            **os.environ,
            "KUBECONFIG": str(plane.kubeconfig),
            "HELM_CACHE_HOME": str(plane.folder),
            "HELM_NAMESPACE": namespace,
        }

    def run(self, command: str) -> str:
        """Runs a shell command, usually `helm` or `kubectl`, in the charts directory and returns its output."""
        done = self._run(command)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def refused(self, command: str) -> str:
        """Runs a command that must fail, and returns its output."""
        done = self._run(command)
        assert done.returncode != 0, f"{command} was not refused: {done.stdout}"
        logging.info("refused: %s%s", done.stdout, done.stderr)
        return done.stdout + done.stderr

    def _run(self, command: str) -> subprocess.CompletedProcess[str]:
        if command.startswith("kubectl "):
            command = command.replace("kubectl", f"kubectl --namespace={self.namespace}", 1)
        began = time.monotonic()
        done = subprocess.run(
            command, shell=True, capture_output=True, text=True, env=self._environment, cwd=CHARTS, timeout=300
        )
        logging.info("%5.1f s  %s", time.monotonic() - began, command)
        return done

    def log(self, pod: int) -> str:
        """Returns the pod's log, or an empty string if the pod does not exist yet."""
        return self._run(f"kubectl logs {NAME}-{pod}").stdout

    def cluster_id(self, pod: int = 0) -> str:
        output = until(f"status of pod {pod}", lambda: self.shell(pod, "status -o json"))
        return str(json.loads(output)["cluster_id"])

    def ready(self) -> int:
        """Returns the number of ready endpoints of the Service."""
        return len(list(addresses(self.agent.client, NAME, self.namespace)))

    def shell(self, pod: int, command: str) -> str:
        """Runs a conuresh command in a running pod. Returns its output, or an empty string if it fails."""
        container = self.agent.worker_of(self.namespace, f"{NAME}-{pod}").container
        done = container.run_inside(["conuresh", "-o", "plain", *shlex.split(command)]) if container else None
        return done.stdout if done and done.returncode == 0 else ""

    def voters(self, pod: int = 0) -> list[str]:
        """Returns the names of the voters, as reported by one pod."""
        lines = [line.split() for line in self.shell(pod, "members").splitlines()]
        return sorted(words[0] for words in lines if "voter" in words)

    def await_voters(self, count: int, pod: int = 0) -> None:
        """Waits for `count` ready voters. A node that has just started lists the members before it is ready."""
        names = [f"{NAME}-{number}" for number in range(count)]
        until(f"cluster of {names}", lambda: self.voters(pod) == names and self.ready() >= count)

    def stop_pod(self, pod: int) -> str:
        """Kills the container, blocks restarts of this pod and returns its UID. A replacement pod can still start."""
        worker = self.agent.worker_of(self.namespace, f"{NAME}-{pod}")
        self.agent.blocked.add(worker.uid)
        assert worker.container
        worker.container.kill()
        ready = f"kubectl get pod {worker.pod_name} -o jsonpath={{.status.containerStatuses[0].ready}}"
        until(f"{worker.pod_name} to become unready", lambda: self.run(ready) == "false")
        return worker.uid

    def start_writer(self, tls: ssl.SSLContext | None = None) -> Writer:
        """Starts a background writer, and waits for its first acknowledged write."""
        writer = Writer(self.agent.client, NAME, self.namespace, tls)
        writer.start()
        until("write", lambda: writer.acknowledged)
        return writer

    def check(self, writer: Writer, longest_gap_s: float) -> None:
        """Stops the writer, and checks that no acknowledged write is lost and no gap exceeds the limit."""
        writer.stop()
        stored = set(self.shell(0, f"scan {PREFIX} --keys-only --limit all").split())
        missing = [key for key in writer.acknowledged if key not in stored]
        assert not missing, f"{len(missing)} of {len(writer.acknowledged)} acknowledged writes are lost: {missing[:5]}"
        gap_s, end = writer.longest_gap
        assert gap_s <= longest_gap_s, f"{gap_s:.1f} s without a write, until {end}: {writer.failures}"


def _broken(folder: Path, programs: Path) -> Path:
    """Creates an image directory whose conure-db fails to start."""
    folder.mkdir()
    shutil.copy(programs / "conuresh", folder)
    (folder / "conure-db").symlink_to("/usr/bin/false")
    return folder


@pytest.fixture(scope="session")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Plane, Agent]]:
    programs = Path(os.environ["CONURE_PROGRAMS"])
    folder = tmp_path_factory.mktemp("kube")
    create_bridge()
    plane = Plane(folder / "plane", programs / "conure-db")
    try:
        plane.start()
        images = {tag: programs for tag in ["0.8.0", "next", "v1.0.0"]}
        images["broken"] = _broken(folder / "broken", programs)
        agent = Agent(plane, folder / "machines", images)
        agent.start()
        yield plane, agent
        agent.stop()
    finally:
        plane.stop()


@pytest.fixture
def release(machines: tuple[Plane, Agent]) -> Iterator[Release]:
    plane, agent = machines
    namespace = f"scenario-{next(_numbers)}"
    release = Release(plane, agent, namespace)
    release.run(f"kubectl create namespace {namespace}")
    yield release
    release.run("kubectl delete statefulset,job,cronjob --all")
    release.run("kubectl delete pod --all --force")
