"""`kubeadm init` from end to end, with ConureDB's image as its etcd. It does not use the shared cluster."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import yaml

from kube.images import PAUSE, SEARCH_PATH, Archive
from kube.machine import PODS, SERVICES, Machine, create_network
from kube.processes import setting, sh, succeeds, until

COMPONENTS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"]
KUBECTL = "kubectl --kubeconfig=/etc/kubernetes/admin.conf"


def build_images(version: str) -> Archive:
    archive = Archive(setting("WORK") / "kubeadm-images")
    # As docs/ETCD.md says, the image runs as root, which owns kubeadm's files.
    archive.add_conuredb(["localhost/etcd:conuredb"], user="root")
    for name in COMPONENTS:
        archive.add_layer(name, f"install -D -t usr/local/bin {shutil.which(name)}")
        archive.add_image([f"registry.k8s.io/{name}:{version}"], ["debian", name], {"Env": [SEARCH_PATH]})
    archive.add_layer("coredns", f"cp {shutil.which('coredns')} coredns")
    archive.add_image(["localhost/coredns:1"], ["debian", "coredns"], {"Entrypoint": ["/coredns"], "User": "65532"})
    return archive


def configuration(machine: Machine, version: str) -> str:
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    # The machine has no systemd, no registry and no kernel configuration to inspect.
    ignored = ["SystemVerification", "ImagePull", "Swap"]
    node = {"imagePullPolicy": "Never", "taints": [], "ignorePreflightErrors": ignored}
    init = api | {"kind": "InitConfiguration", "nodeRegistration": node}
    cluster = api | {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "etcd": {"local": {"imageRepository": "localhost", "imageTag": "conuredb"}},
        "dns": {"imageRepository": "localhost", "imageTag": "1"},
        "networking": {"podSubnet": PODS, "serviceSubnet": SERVICES},
        "controllerManager": {"extraArgs": [{"name": "flex-volume-plugin-dir", "value": "/var/lib/plugins"}]},
    }
    return yaml.dump_all([init, cluster, machine.kubelet_settings(), machine.proxy_settings()])


def test_deployment_survives_a_kill_of_the_store() -> None:
    create_network()
    machine, version = Machine(9), sh("kubeadm version -o short").strip()
    machine.install()
    machine.boot()
    machine.import_images(build_images(version).write())
    (machine.folder / "kubeadm.yaml").write_text(configuration(machine, version))

    def run(script: str) -> str:
        return sh(script, machine.enter())

    with ThreadPoolExecutor() as executor:
        init = executor.submit(run, "kubeadm init --config kubeadm.yaml")
        # systemd would start the kubelet at this point.
        until("the kubelet's settings", lambda: init.done() or (machine.folder / "lib/kubelet/config.yaml").exists())
        machine.start("kubelet", "--config=/var/lib/kubelet/config.yaml", "--kubeconfig=/etc/kubernetes/kubelet.conf")
        assert "initialized successfully" in init.result()

    run(f"{KUBECTL} create deployment shop --image={PAUSE} --replicas=2")
    run(f"{KUBECTL} rollout status --timeout=120s deployment/shop")
    run(f"{KUBECTL} -n kube-system rollout status --timeout=120s daemonset/kube-proxy")
    pods = f"{KUBECTL} get pods -l app=shop -o jsonpath={{.items[*].metadata.uid}}"
    before = set(run(pods).split())

    run("pkill --signal KILL --exact etcd")
    restarts = f"{KUBECTL} -n kube-system get pod etcd-{machine.name} -o jsonpath={{..restartCount}}"
    until("the restart of the store", lambda: succeeds(f'test "$({restarts})" = 1', machine.enter()), timeout_s=180)
    run(f"{KUBECTL} scale deployment shop --replicas=3")
    run(f"{KUBECTL} rollout status --timeout=180s deployment/shop")
    assert before < set(run(pods).split())
