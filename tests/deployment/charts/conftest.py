"""The fixture of the scenarios: a Helm release in a namespace of its own, in the cluster of `python -m kube`."""

import contextlib
import http.client
import json
import logging
import os
import re
import socket
import ssl
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from kube.processes import until
from kube.volumes import WITHHELD
from writer import PREFIX, Writer

CHARTS = Path(__file__).parents[3] / "charts"
NAME = "mydb-conuredb"


class Release:
    """The release `mydb`, with operator actions and fault injection. Commands run in `folder`, which has `charts`."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.namespace = folder, f"test-{uuid.uuid4().hex[:8]}"
        self._writers: list[Writer] = []
        (folder / "charts").symlink_to(CHARTS)
        kubeconfig = json.loads(Path(os.environ["KUBECONFIG"]).read_text())
        kubeconfig["contexts"][0]["context"]["namespace"] = self.namespace
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        (folder / "kubeconfig").chmod(0o600)
        self._environment = os.environ | {"KUBECONFIG": str(folder / "kubeconfig")}
        self.run(f"kubectl create namespace {self.namespace}")

    def close(self) -> None:
        for writer in self._writers:
            writer.stop()
        # pytest shows this only after a failure.
        print(self._run("kubectl get pods -o wide; kubectl get events | tail -n 30").stdout)
        print(self._run("kubectl logs -l app.kubernetes.io/name=conuredb --prefix --tail=40").stdout)
        self.run("kubectl delete statefulset,job,cronjob --all --wait=false")
        self.run("kubectl delete pod --all --grace-period=1 --wait=false")

    def run(self, command: str) -> str:
        """Runs a shell command, usually `helm` or `kubectl`, and returns its output."""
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
        began = time.monotonic()
        done = subprocess.run(
            ["bash", "-c", command], capture_output=True, text=True, env=self._environment, cwd=self.folder, timeout=400
        )
        logging.info("%5.1f s  %s", time.monotonic() - began, command)
        return done

    def follow_readme(self, heading: str, block: int) -> None:
        """Runs the commands of one of the blocks under a heading of the charts' README, in this namespace."""
        section = (CHARTS / "README.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
        text = re.findall(r"```console\n(.*?)```", section, re.DOTALL)[block]
        for command in re.findall(r"^\$ ((?:.*\\\n)*.*)", text, re.MULTILINE):
            self.run(command.replace(".default", f".{self.namespace}"))

    def install(self, flags: str = "", voters: int = 3) -> None:
        self.run(f"helm install mydb charts/conuredb-ha {flags} --wait")
        self.await_voters(voters)

    def log(self, pod: int) -> str:
        """Returns the pod's log, or an empty string if the pod has not started."""
        return self._run(f"kubectl logs {NAME}-{pod}").stdout

    def cluster_id(self, pod: int = 0) -> str:
        output = until(f"status of pod {pod}", lambda: self.shell(pod, "status -o json"))
        return str(json.loads(output)["cluster_id"])

    def ready(self) -> int:
        """Returns the number of ready endpoints of the Service."""
        conditions = "jsonpath={.items[*].endpoints[*].conditions.ready}"
        return self.run(f"kubectl get endpointslices -l kubernetes.io/service-name={NAME} -o {conditions}").count(
            "true"
        )

    def shell(self, pod: int, command: str) -> str:
        """Runs a conuresh command in a running pod. Returns its output, or an empty string if it fails."""
        done = self._run(f"kubectl exec {NAME}-{pod} -- conuresh -o plain {command}")
        return done.stdout if done.returncode == 0 else ""

    def token(self, name: str = NAME) -> str:
        """Returns the admin token of a StatefulSet, or an empty string if it has none."""
        volume = 'jsonpath={.spec.template.spec.volumes[?(@.name=="admin")].secret.secretName}'
        secret = self.run(f"kubectl get statefulset {name} -o '{volume}'")
        return secret and self.run(f"kubectl get secret {secret} -o jsonpath={{.data.token}} | base64 -d")

    def status(self, path: str, token: str = "") -> int:
        """Returns the status of a GET through the Service, as another pod would send it."""
        connection = http.client.HTTPConnection(f"{NAME}.{self.namespace}.svc.cluster.local", 8081, timeout=10)
        with contextlib.closing(connection):
            connection.request("GET", path, headers={"authorization": f"Bearer {token}"} if token else {})
            return connection.getresponse().status

    def voters(self, pod: int = 0) -> list[str]:
        """Returns the names of the voters, as reported by one pod."""
        members = self.shell(pod, "members")
        return sorted(words[0] for words in map(str.split, members.splitlines()) if "voter" in words)

    def await_voters(self, count: int, pod: int = 0) -> None:
        """Waits for `count` ready voters. A node that has just started lists the members before it is ready."""
        names = [f"{NAME}-{number}" for number in range(count)]
        until(f"cluster of {names}", lambda: self.ready() == count and self.voters(pod) == names, timeout_s=180)

    def withhold_volumes(self, *pods: int) -> None:
        """Keeps these pods, and no others, from getting their first volume and thus from starting."""
        claims = " ".join(f"data-{NAME}-{pod}" for pod in pods)
        self.run(f"kubectl annotate --overwrite namespace {self.namespace} {WITHHELD}='{claims}'")

    def break_pods(self, *pods: int) -> None:
        """Makes the containers crash until `repair_pods`. A replacement of such a pod can start."""
        names = " ".join(f"pod/{NAME}-{pod}" for pod in pods)
        self.run(f"kubectl set image {names} conuredb=conuredb/conuredb:broken")
        last_status = "jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}=1"
        self.run(f"kubectl wait --timeout=90s --for='{last_status}' {names}")

    def repair_pods(self, *pods: int) -> None:
        names = " ".join(f"pod/{NAME}-{pod}" for pod in pods)
        self.run(f"kubectl set image {names} conuredb=conuredb/conuredb:next")

    def start_writer(self, tls: ssl.SSLContext | None = None, service: str = NAME, uses_etcd: bool = False) -> Writer:
        """Starts a background writer once the Service works, and waits for its first acknowledged write."""
        host = f"{service}.{self.namespace}.svc.cluster.local"
        until("the Service", lambda: _accepts(host, 8443 if tls else 8081))
        writer = Writer(host, self.token(service), tls, uses_etcd)
        self._writers.append(writer)
        until("a write", lambda: writer.acknowledged or writer.failures)
        return writer

    def check(self, writer: Writer, may_fail: bool = False) -> None:
        """Stops the writer, and checks that it still works, that no write is lost, and that no request failed."""
        count = len(writer.acknowledged)
        until(f"more writes after {writer.failures[-3:]}", lambda: len(writer.acknowledged) > count)
        writer.stop()
        stored = set(self.shell(0, f"scan {PREFIX} --keys-only --limit all").split())
        missing = [key for key in writer.acknowledged if key not in stored]
        assert not missing, f"{len(missing)} of {len(writer.acknowledged)} acknowledged writes are lost: {missing[:5]}"
        assert may_fail or not writer.failures, "\n".join(writer.failures)


def _accepts(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), timeout=1).close()
    except OSError:
        return False
    return True


@pytest.fixture
def release(tmp_path: Path) -> Iterator[Release]:
    release = Release(tmp_path)
    yield release
    release.close()
