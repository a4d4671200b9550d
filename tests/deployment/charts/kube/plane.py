"""The Kubernetes control plane, with ConureDB as its store, and the cluster's DNS."""

import json
import os
from pathlib import Path

from .machine import GATEWAY, SERVICES
from .processes import setting, sh, start, succeeds, until

STORE = "http://127.0.0.1:2379"
TOKEN = "chart-tests"


def start_plane() -> None:
    folder, kubeconfig = setting("WORK") / "plane", Path(os.environ["KUBECONFIG"])
    folder.mkdir()

    def run(program: str, *flags: str) -> None:
        start(folder / f"{program}.log", program, *flags)

    sh(f"cd {folder}; openssl genrsa -out accounts.key 2048; openssl rsa -in accounts.key -pubout -out accounts.pub")
    (folder / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    _write_kubeconfig(kubeconfig)
    run("conure-db", "etcd", "--data-dir=store", f"--listen-client-urls={STORE}", f"--advertise-client-urls={STORE}")
    run(
        "kube-apiserver",
        f"--etcd-servers={STORE}",
        f"--bind-address={GATEWAY}",
        f"--advertise-address={GATEWAY}",
        f"--cert-dir={folder}",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        f"--service-cluster-ip-range={SERVICES}",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=accounts.pub",
        "--service-account-signing-key-file=accounts.key",
        "--kubelet-preferred-address-types=InternalIP",
    )
    until(f"the API server in {folder}", lambda: succeeds("kubectl get --raw=/readyz"))
    common = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--bind-address=127.0.0.1"]
    files = ["--service-account-private-key-file=accounts.key", f"--flex-volume-plugin-dir={folder}/plugins"]
    run("kube-controller-manager", *common, *files)
    run("kube-scheduler", *common)
    # Most clusters have two caches, which give a replaced pod's old address for a while.
    (folder / "Corefile").write_text(f"""
        cluster.local {{
            bind {GATEWAY}
            kubernetes {{
                kubeconfig {kubeconfig}
                ttl 30
            }}
            cache 30
        }}
        . {{
            bind {GATEWAY}
            template ANY ANY {{
                rcode NXDOMAIN
            }}
        }}
    """)
    for _ in range(2):
        run("coredns")
    (folder / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    sh(f"mount --bind {folder}/resolv.conf /etc/resolv.conf")


def _write_kubeconfig(path: Path) -> None:
    cluster = {"server": f"https://{GATEWAY}:6443", "insecure-skip-tls-verify": True}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "tests", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": TOKEN}}],
        "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "admin"}}],
        "current-context": "tests",
    }
    path.write_text(json.dumps(document))
    path.chmod(0o600)
