"""The cluster that the scenarios share, and a release of the chart for each of them."""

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
from kube.network import lay_bridge
from kube.plane import Plane
from writer import PREFIX, Writer

CHARTS = Path(__file__).parents[2] / "charts"
NAME = "mydb-conuredb"
# The longest time without a write while nodes are replaced. One at a node that hears no leader is refused after 2.4 s.
GAP_S = 3.0
T = TypeVar("T")
# It tells each request to the API server.
logging.getLogger("httpx2").setLevel(logging.WARNING)
_numbers = itertools.count(1)


def until(what: str, look: Callable[[], T | None], limit_s: float = 60) -> T:
    """Waits for something that is true, and says what did not come."""
    deadline = time.monotonic() + limit_s
    while not (found := look()):
        assert time.monotonic() < deadline, f"in {limit_s} s there was no {what}"
        time.sleep(0.1)
    return found


class Release:
    """`mydb` in a namespace of its own, and what people and misfortune do to it."""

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
        """A command of `helm` or `kubectl`, as a person types it in the folder of the charts."""
        done = self._run(command)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def refused(self, command: str) -> str:
        """What a command says that must not succeed."""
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
        """What the pod has said; nothing before it is there."""
        return self._run(f"kubectl logs {NAME}-{pod}").stdout

    def cluster_id(self, pod: int = 0) -> str:
        said = until(f"answer of pod {pod}", lambda: self.shell(pod, "status -o json"))
        return str(json.loads(said)["cluster_id"])

    def ready(self) -> int:
        """How many nodes the Service leads to."""
        return len(list(addresses(self.agent.client, NAME, self.namespace)))

    def shell(self, pod: int, command: str) -> str:
        """A command of conuresh in a pod that runs; nothing if it fails."""
        container = self.agent.life_of(self.namespace, f"{NAME}-{pod}").container
        done = container.run_inside(["conuresh", "-o", "plain", *shlex.split(command)]) if container else None
        return done.stdout if done and done.returncode == 0 else ""

    def voters(self, pod: int = 0) -> list[str]:
        """The names of the members that vote, as a pod knows them."""
        lines = [line.split() for line in self.shell(pod, "members").splitlines()]
        return sorted(words[0] for words in lines if "voter" in words)

    def await_voters(self, count: int, pod: int = 0) -> None:
        """Until they vote and are ready: a node that has just started knows the members, and is still missing."""
        names = [f"{NAME}-{number}" for number in range(count)]
        until(f"cluster of {names}", lambda: self.voters(pod) == names and self.ready() >= count)

    def stop_pod(self, pod: int) -> str:
        """Kills its container, which cannot start again until its id is let go. A new pod of the name can."""
        life = self.agent.life_of(self.namespace, f"{NAME}-{pod}")
        self.agent.held.add(life.uid)
        assert life.container
        life.container.kill()
        ready = f"kubectl get pod {life.name_of_pod} -o jsonpath={{.status.containerStatuses[0].ready}}"
        until(f"note that {life.name_of_pod} is down", lambda: self.run(ready) == "false")
        return life.uid

    def write(self, tls: ssl.SSLContext | None = None) -> Writer:
        writer = Writer(self.agent.client, NAME, self.namespace, tls)
        writer.start()
        until("write", lambda: writer.acknowledged)
        return writer

    def check(self, writer: Writer, longest_gap_s: float) -> None:
        """Ends the writing. All that was acknowledged has to be there."""
        writer.stop()
        held = set(self.shell(0, f"scan {PREFIX} --keys-only --limit all").split())
        missing = [key for key in writer.acknowledged if key not in held]
        assert not missing, f"{len(missing)} of {len(writer.acknowledged)} acknowledged writes are lost: {missing[:5]}"
        gap_s, end = writer.longest_gap
        assert gap_s <= longest_gap_s, f"{gap_s:.1f} s without a write, until {end}: {writer.failures}"


def _broken(folder: Path, programs: Path) -> Path:
    """Programs of which the node does not start."""
    folder.mkdir()
    shutil.copy(programs / "conuresh", folder)
    (folder / "conure-db").symlink_to("/usr/bin/false")
    return folder


@pytest.fixture(scope="session")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Plane, Agent]]:
    programs = Path(os.environ["CONURE_PROGRAMS"])
    folder = tmp_path_factory.mktemp("kube")
    lay_bridge()
    plane = Plane(folder / "plane", programs / "conure-db")
    try:
        plane.start()
        images = {tag: programs for tag in ["0.1.0", "next", "v1.0.0"]}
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
