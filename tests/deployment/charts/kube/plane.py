"""The Kubernetes control plane, with ConureDB as its store, and a kubeconfig for its clients."""

import json
import os
import subprocess
import time
from pathlib import Path

STORE = "127.0.0.1:2379"
SERVER = "https://127.0.0.1:6443"
TOKEN = "rehearsal"
START_TIMEOUT_S = 60.0
# No kubelet renews the node leases, so this controller would consider the nodes dead and evict their pods.
CONTROLLERS = "*,-node-lifecycle-controller"


class Plane:
    def __init__(self, folder: Path, conure_db: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self._conure_db = conure_db
        self.kubeconfig = folder / "kubeconfig"
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        key, public = self.folder / "accounts.key", self.folder / "accounts.pub"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        subprocess.run(["openssl", "rsa", "-in", key, "-pubout", "-out", public], check=True, capture_output=True)
        (self.folder / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
        self._write_kubeconfig()
        self._run(
            str(self._conure_db),
            f"--data-dir={self.folder / 'store'}",
            f"--etcd-addr={STORE}",
            "--http-addr=127.0.0.1:2380",
            "--raft-addr=127.0.0.1:2381",
        )
        self._run(
            "kube-apiserver",
            f"--etcd-servers=http://{STORE}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--cert-dir={self.folder}",
            f"--token-auth-file={self.folder / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={public}",
            f"--service-account-signing-key-file={key}",
            "--kubelet-preferred-address-types=InternalIP",
        )
        self._await_ready()
        common = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--bind-address=127.0.0.1"]
        accounts = f"--service-account-private-key-file={key}"
        self._run("kube-controller-manager", *common, accounts, f"--controllers={CONTROLLERS}")
        self._run("kube-scheduler", *common)

    def stop(self) -> None:
        for process in reversed(self._processes):
            process.kill()
            process.wait()

    def certificate(self) -> tuple[Path, Path]:
        """Returns the paths of the API server's self-signed certificate and its key."""
        return self.folder / "apiserver.crt", self.folder / "apiserver.key"

    def _run(self, program: str, *flags: str) -> None:
        # conure-db would interpret variables with this prefix as settings.
        env = {name: value for name, value in os.environ.items() if not name.startswith("CONURE_")}
        with open(self.folder / f"{Path(program).name}.log", "wb") as log:
            process = subprocess.Popen([program, *flags], stdout=log, stderr=log, cwd=self.folder, env=env)
        self._processes.append(process)

    def _await_ready(self) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        ready_check = ["kubectl", f"--kubeconfig={self.kubeconfig}", "get", "--raw=/readyz"]
        while subprocess.run(ready_check, capture_output=True).returncode != 0:
            exited = [process.args for process in self._processes if process.poll() is not None]
            if exited or time.monotonic() > deadline:
                raise RuntimeError(f"the control plane failed to start: see {self.folder}/*.log; exited: {exited}")
            time.sleep(0.1)

    def _write_kubeconfig(self) -> None:
        cluster = {"server": SERVER, "insecure-skip-tls-verify": True}
        document = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "rehearsal", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "rehearsal", "context": {"cluster": "rehearsal", "user": "admin"}}],
            "current-context": "rehearsal",
        }
        self.kubeconfig.write_text(json.dumps(document))
        os.chmod(self.kubeconfig, 0o600)
