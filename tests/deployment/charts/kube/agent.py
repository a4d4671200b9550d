"""Simulates the worker machines: runs the pods scheduled on them and provisions volumes for claims."""

import threading
import traceback
from pathlib import Path
from typing import Any

from lightkube import Client, KubeConfig
from lightkube.models.core_v1 import NodeSpec
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources.core_v1 import Node, NodeStatus, PersistentVolumeClaim, Pod, Secret
from lightkube.types import OnErrorAction, OnErrorResult, PatchType

from kube import volumes
from kube.logs import Logs
from kube.names import Names
from kube.plane import Plane
from kube.pod import PodWorker

HOSTS = ["host-a", "host-b", "host-c"]
CAPACITY = {"cpu": "64", "memory": "256Gi", "pods": "110"}


class Agent:
    def __init__(self, plane: Plane, folder: Path, images: dict[str, Path]) -> None:
        """`images` maps each image tag to a directory of binaries."""
        folder.mkdir()
        self.images = images
        self.client = Client(config=KubeConfig.from_file(str(plane.kubeconfig)), trust_env=False)
        self.workers: dict[str, PodWorker] = {}
        # Pods whose containers must not start, by UID or `namespace/name`.
        self.blocked: set[str] = set()
        self._stopped = False
        self._folder = folder
        self._names = Names(self.client)
        self._logs = Logs(plane.certificate(), self._log_of)

    def start(self) -> None:
        self._names.start()
        self._logs.start()
        volumes.create_classes(self.client)
        for host in HOSTS:
            self.register(host)
        for follow in [self._follow_pods, self._follow_claims, self._follow_secrets]:
            threading.Thread(target=follow, daemon=True).start()

    def stop(self) -> None:
        workers = list(self.workers.values())
        for worker in workers:
            worker.terminate(0)
        for worker in workers:
            worker.join()
        self._stopped = True
        self._names.stop()
        self._logs.stop()

    def worker_of(self, namespace: str, pod: str) -> PodWorker:
        """Returns the worker of the most recent pod with this name."""
        found = [worker for worker in self.workers.values() if (worker.namespace, worker.pod_name) == (namespace, pod)]
        return found[-1]

    def _after_error(self, error: Exception, count: int) -> OnErrorResult:
        return OnErrorResult(OnErrorAction.STOP if self._stopped else OnErrorAction.RETRY, 0.1)

    def register(self, host: str) -> None:
        """Registers a Kubernetes node with this name."""
        labels = {"kubernetes.io/hostname": host, "topology.kubernetes.io/zone": f"zone-of-{host}"}
        self.client.create(Node(metadata=ObjectMeta(name=host, labels=labels), spec=NodeSpec()))
        status = {
            "capacity": CAPACITY,
            "allocatable": CAPACITY,
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": self._logs.port}},
        }
        self.client.patch(NodeStatus, host, {"status": status}, patch_type=PatchType.MERGE)
        # New nodes are tainted as not ready. The controller that would remove the taint is disabled.
        self.client.patch(Node, host, {"spec": {"taints": None}}, patch_type=PatchType.MERGE)

    def _follow_pods(self) -> None:
        for event, pod in self.client.watch(Pod, namespace="*", on_error=self._after_error):
            try:
                self._handle_pod_event(event, pod.to_dict())
            except Exception:
                traceback.print_exc()

    def _handle_pod_event(self, event: str, pod: dict[str, Any]) -> None:
        uid, metadata = pod["metadata"]["uid"], pod["metadata"]
        worker = self.workers.get(uid)
        if event == "DELETED":
            if worker:
                worker.terminate(0)
        elif worker is None and "nodeName" in pod["spec"]:
            worker = self.workers[uid] = PodWorker(self.client, pod, self._folder / uid, self.images, self.blocked)
            worker.start()
        if worker and "deletionTimestamp" in metadata:
            worker.terminate(metadata.get("deletionGracePeriodSeconds", 0))

    def _follow_claims(self) -> None:
        for event, claim in self.client.watch(PersistentVolumeClaim, namespace="*", on_error=self._after_error):
            if event != "DELETED":
                volumes.provide(self.client, self._folder, claim)

    def _follow_secrets(self) -> None:
        for event, secret in self.client.watch(Secret, namespace="*", on_error=self._after_error):
            assert secret.metadata and secret.metadata.name
            for worker in list(self.workers.values()):
                if event == "MODIFIED" and worker.namespace == secret.metadata.namespace and worker.is_alive():
                    worker.refresh(secret.metadata.name)

    def _log_of(self, namespace: str, pod: str) -> Path | None:
        found = [
            worker.log for worker in self.workers.values() if (worker.namespace, worker.pod_name) == (namespace, pod)
        ]
        return found[-1] if found else None
