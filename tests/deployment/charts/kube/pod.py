"""The pod lifecycle, as a kubelet manages it: volumes, containers, probes, restarts and termination."""

import http.client
import ssl
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lightkube import ApiError, Client
from lightkube.resources.core_v1 import Pod, PodStatus
from lightkube.types import PatchType

from kube import names, volumes
from kube.container import Container
from kube.network import Network

# The interval at which a pod's state is polled.
TICK_S = 0.1


@dataclass
class Probe:
    """A periodic HTTP probe. It passes after one success, and fails after `failureThreshold` consecutive failures."""

    spec: dict[str, Any]
    address: str
    port: int
    failures: int = 0
    due: float = 0.0

    def passes(self) -> bool | None:
        """Runs the probe if it is due. Returns `None` if it is not due or is below the failure threshold."""
        if time.monotonic() < self.due:
            return None
        self.due = time.monotonic() + self.spec.get("periodSeconds", 10)
        if self._request():
            self.failures = 0
            return True
        self.failures += 1
        return False if self.failures >= self.spec.get("failureThreshold", 3) else None

    def _request(self) -> bool:
        target, limit = self.spec["httpGet"], self.spec.get("timeoutSeconds", 1)
        connection: http.client.HTTPConnection
        if target.get("scheme") == "HTTPS":
            # A kubelet does not verify the certificate either.
            unverified = ssl._create_unverified_context()
            connection = http.client.HTTPSConnection(self.address, self.port, timeout=limit, context=unverified)
        else:
            connection = http.client.HTTPConnection(self.address, self.port, timeout=limit)
        try:
            connection.request("GET", target["path"])
            return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


class PodWorker(threading.Thread):
    """The thread that runs one pod. The pod's containers stop when the thread exits."""

    def __init__(
        self, client: Client, pod: dict[str, Any], folder: Path, images: dict[str, Path], blocked: set[str]
    ) -> None:
        """`blocked` contains the pods whose containers must not start, by UID or `namespace/name`."""
        self.pod_name, self.namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        super().__init__(name=self.pod_name, daemon=True)
        self.uid: str = pod["metadata"]["uid"]
        self.container: Container | None = None
        self.log = folder / "log"
        self._client, self._pod, self._folder, self._images, self._blocked = client, pod, folder, images, blocked
        self._terminating = threading.Event()
        self._grace_s = 0.0
        self._restarts = 0

    def terminate(self, grace_s: float) -> None:
        """Requests termination without waiting for it. With a grace period of 0, kills the container immediately."""
        self._grace_s = grace_s
        self._terminating.set()
        if grace_s == 0 and self.container:
            self.container.kill()

    def refresh(self, secret: str) -> None:
        """Updates the pod's mounted files of a Secret, as a kubelet does within a minute."""
        for volume in self._pod["spec"].get("volumes", []):
            if self.container and volume.get("secret", {}).get("secretName") == secret:
                self._folder_of(volume)

    def _folder_of(self, volume: dict[str, Any]) -> Path | None:
        group = self._pod["spec"]["securityContext"]["fsGroup"]
        return volumes.folder_of(self._client, self.namespace, volume, group, self._folder)

    def run(self) -> None:
        self._folder.mkdir()
        self.log.touch()
        network = Network.for_pod(self._folder, self.pod_name)
        try:
            mounts = self._await_volumes()
            phase = self._run_container(network, mounts) if mounts is not None else "Failed"
            if not self._terminating.is_set():
                self._report_status(phase, network, {"terminated": {"exitCode": 0 if phase == "Succeeded" else 1}})
                self._terminating.wait()
        finally:
            network.remove()
        self._delete_pod()

    def _await_volumes(self) -> dict[str, Path] | None:
        while not self._terminating.wait(TICK_S):
            wanted = self._pod["spec"].get("volumes", [])
            found = {volume["name"]: self._folder_of(volume) for volume in wanted}
            available = {name: folder for name, folder in found.items() if folder}
            if len(available) == len(wanted):
                return available
        return None

    def _run_container(self, network: Network, mounts: dict[str, Path]) -> str:
        """Runs the container, restarting it according to the restart policy. Returns the pod's final phase."""
        [spec] = self._pod["spec"]["containers"]
        resolver = self._folder / "resolv.conf"
        names.write_resolver(resolver, self.namespace)
        while not self._terminating.is_set():
            tag = spec["image"].rpartition(":")[2]
            if tag not in self._images:
                self._report_status("Pending", network, {"waiting": {"reason": "ImagePullBackOff"}})
                self._terminating.wait()
                break
            if self._blocked & {f"{self.namespace}/{self.pod_name}", self.uid}:
                self._terminating.wait(TICK_S)
                continue
            container = Container(spec, self._pod, network, self._images[tag], self._client)
            container.start(mounts, resolver, self.log)
            self.container = container
            self._monitor(container, network)
            if self._terminating.is_set():
                container.stop(self._grace_s)
                break
            code = container.exit_code()
            if self._pod["spec"]["restartPolicy"] == "Never":
                return "Succeeded" if code == 0 else "Failed"
            self._report_status("Running", network, {"waiting": {"reason": "CrashLoopBackOff"}})
            # As in a kubelet, the first restart is immediate, and later ones back off from 10 s.
            self._terminating.wait(min(5 * 2**self._restarts, 300) if self._restarts else 0)
            self._restarts += 1
        return "Failed"

    def _monitor(self, container: Container, network: Network) -> None:
        """Probes the container until it exits or must terminate. The startup probe must pass before the others run."""
        kinds = ["startup", "liveness", "readiness"]
        probes = {kind: self._probe(container, f"{kind}Probe", network) for kind in kinds}
        has_started, is_ready = probes["startup"] is None, probes["readiness"] is None
        running: dict[str, Any] = {"running": {}}
        self._report_status("Running", network, running, has_started, has_started and is_ready)
        while container.exit_code() is None and not self._terminating.wait(TICK_S):
            if not has_started and (startup := probes["startup"]):
                has_started = startup.passes() is True
                continue
            if (liveness := probes["liveness"]) and liveness.passes() is False:
                container.stop(self._pod["spec"]["terminationGracePeriodSeconds"])
                return
            result = readiness.passes() if (readiness := probes["readiness"]) else None
            if result is not None and result != is_ready:
                is_ready = result
                self._report_status("Running", network, running, has_started, is_ready)

    def _probe(self, container: Container, kind: str, network: Network) -> Probe | None:
        if kind not in container.spec:
            return None
        wanted = container.spec[kind]["httpGet"]["port"]
        ports = {port["name"]: port["containerPort"] for port in container.spec["ports"]}
        return Probe(container.spec[kind], network.address, ports.get(wanted, wanted))

    def _report_status(
        self, phase: str, network: Network, state: dict[str, Any], started: bool = False, ready: bool = False
    ) -> None:
        [spec] = self._pod["spec"]["containers"]
        conditions = {"PodScheduled": True, "Initialized": True, "ContainersReady": ready, "Ready": ready}
        container = {
            "name": spec["name"],
            "image": spec["image"],
            "imageID": spec["image"],
            "ready": ready,
            "started": started,
            "restartCount": self._restarts,
            "state": state,
        }
        status = {
            "phase": phase,
            "podIP": network.address,
            "podIPs": [{"ip": network.address}],
            "conditions": [{"type": kind, "status": str(value)} for kind, value in conditions.items()],
            "containerStatuses": [container],
        }
        change = {"metadata": {"uid": self.uid}, "status": status}
        try:
            self._client.patch(PodStatus, self.pod_name, change, namespace=self.namespace, patch_type=PatchType.MERGE)
        except ApiError as error:
            # The pod was deleted in the meantime, and a new pod may have its name.
            if error.status.code not in (404, 409):
                raise

    def _delete_pod(self) -> None:
        """Deletes the Pod object, which frees its name for a new pod."""
        try:
            current = self._client.get(Pod, self.pod_name, namespace=self.namespace)
            if current.metadata and current.metadata.uid == self.uid:
                self._client.delete(Pod, self.pod_name, namespace=self.namespace, grace_period=0)
        except ApiError as error:
            if error.status.code != 404:
                raise
