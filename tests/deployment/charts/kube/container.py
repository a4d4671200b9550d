"""A container, run by bubblewrap: a process in its own namespaces, with the host's /usr and a read-only root."""

import contextlib
import json
import os
import re
import signal
import subprocess
from pathlib import Path
from typing import Any

from lightkube import Client

from kube.network import Network
from kube.volumes import read_secret

SYSTEM = [
    *["--perms", "0755", "--dir", "/etc", "--ro-bind", "/usr", "/usr"],
    *["--symlink", "usr/bin", "/bin", "--symlink", "usr/sbin", "/sbin"],
    *["--symlink", "usr/lib", "/lib", "--symlink", "usr/lib64", "/lib64"],
    *["--ro-bind", "/etc/ld.so.cache", "/etc/ld.so.cache", "--ro-bind", "/etc/passwd", "/etc/passwd"],
    *["--proc", "/proc", "--dev", "/dev"],
]
# These mirror the project's Dockerfile.
ENTRYPOINT = ["conure-db"]
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "CONURE_DATA_DIR": "/data"}


def expand(text: str, known: dict[str, str]) -> str:
    """Expands `$(NAME)` as Kubernetes does: unknown names are left as they are, and `$$` is a literal `$`."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda hit: "$" if hit[0] == "$$" else known.get(hit[1], hit[0]), text)


class Container:
    """One run of a container from a pod's manifest."""

    def __init__(
        self, spec: dict[str, Any], pod: dict[str, Any], network: Network, image: Path, client: Client
    ) -> None:
        self.spec = spec
        self._pod = pod
        self._network = network
        self._image = image
        self._client = client
        self._process: subprocess.Popen[bytes] | None = None
        self._pid = 0
        # A pidfd, because the PID could be reused before a signal is sent.
        self._pidfd: int | None = None

    def environment(self) -> dict[str, str]:
        known = dict(ENVIRONMENT)
        for variable in self.spec.get("env", []):
            match variable:
                case {"name": name, "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                    known[name] = self._pod["metadata"]["name"]
                case {"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                    namespace = self._pod["metadata"]["namespace"]
                    known[name] = read_secret(self._client, namespace, secret)[key].decode()
                case {"valueFrom": source}:
                    raise NotImplementedError(f"a variable from {source}")
                case {"name": name}:
                    known[name] = expand(variable.get("value", ""), known)
        return known

    def start(self, volumes: dict[str, Path], resolver: Path, log: Path) -> None:
        known = self.environment()
        words = ["bwrap", "--unshare-pid", "--unshare-ipc", "--as-pid-1", "--die-with-parent", "--clearenv", *SYSTEM]
        words += ["--ro-bind", str(self._image), "/usr/local/bin", "--ro-bind", str(resolver), "/etc/resolv.conf"]
        for mount in self.spec.get("volumeMounts", []):
            # Otherwise only root could access the parent directories of the mount point.
            for parent in reversed(Path(mount["mountPath"]).parents[:-1]):
                words += ["--perms", "0755", "--dir", str(parent)]
            how = "--ro-bind" if mount.get("readOnly") else "--bind"
            words += [how, str(volumes[mount["name"]]), mount["mountPath"]]
        for name, value in known.items():
            words += ["--setenv", name, value]
        if self.spec["securityContext"]["readOnlyRootFilesystem"]:
            words += ["--remount-ro", "/"]
        command = self.spec.get("command", ENTRYPOINT) + self.spec.get("args", [])
        info_read, info_write = os.pipe()
        words = [*self._network.enter(), *words, "--info-fd", str(info_write), "--", *self._as_user()]
        with open(log, "ab") as output:
            self._process = subprocess.Popen(
                [*words, *(expand(word, known) for word in command)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=[info_write],
            )
        os.close(info_write)
        with open(info_read, "rb") as information:
            self._pid = json.loads(information.read() or b"{}").get("child-pid", 0)
        with contextlib.suppress(ProcessLookupError):
            self._pidfd = os.pidfd_open(self._pid)

    def run_inside(self, command: list[str], timeout_s: float | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command in the container, like `kubectl exec`."""
        words = ["nsenter", f"--target={self._pid}", "--all", "env", "--ignore-environment"]
        words += [f"{name}={value}" for name, value in self.environment().items()]
        return subprocess.run([*words, *self._as_user(), *command], capture_output=True, text=True, timeout=timeout_s)

    def exit_code(self) -> int | None:
        """Returns the exit code, or `None` while the container is running."""
        return self._process.poll() if self._process else None

    def stop(self, grace_s: float) -> None:
        """Runs the preStop hook, sends SIGTERM, and sends SIGKILL after the grace period."""
        if self._process is None or self._process.poll() is not None:
            return
        match self.spec.get("lifecycle", {}).get("preStop"):
            case {"exec": {"command": command}}:
                self.run_inside(command, grace_s)
        self._signal(signal.SIGTERM)
        try:
            self._process.wait(grace_s)
        except subprocess.TimeoutExpired:
            self.kill()

    def kill(self) -> None:
        if self._process:
            self._signal(signal.SIGKILL)
            self._process.wait()

    def _signal(self, number: signal.Signals) -> None:
        if self._pidfd is not None:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(self._pidfd, number)

    def _as_user(self) -> list[str]:
        context = self._pod["spec"]["securityContext"]
        user, group = context["runAsUser"], context["fsGroup"]
        privileges = ["--no-new-privs", "--bounding-set=-all", "--inh-caps=-all"]
        return ["setpriv", f"--reuid={user}", f"--regid={group}", f"--groups={group}", *privileges, "--"]
