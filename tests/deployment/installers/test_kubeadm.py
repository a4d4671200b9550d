"""A stacked control plane, built with the phases of the real kubeadm that concern etcd and the API server.

Each machine has its own network, host name, /etc and /var/lib. The test stands in for the kubelet: it runs the command
of each static pod unchanged, checks its probes, and registers the node and its mirror pods.
"""

import base64
import json
import re
import shlex
from pathlib import Path

import yaml
from processes import TIMEOUT_S, sh, until

ENDPOINT = "10.78.0.1:6443"
PODS = "namespaces/kube-system/pods"
CONFIG_MAPS = "namespaces/kube-system/configmaps"
ADMIN_CONF = "/etc/kubernetes/admin.conf"


def api(path, body=None, method="GET", server=ENDPOINT):
    data = f"--json {shlex.quote(json.dumps(body))}" if body else f"-X {method}"
    tls = "--cacert cp1/etc/kubernetes/pki/ca.crt --cert admin.pem"
    return json.loads(sh(f"curl -s --fail-with-body {tls} {data} https://{server}/api/v1/{path}"))


def etcdctl(arguments, endpoint="10.78.0.1"):
    pki = "cp1/etc/kubernetes/pki/etcd"
    tls = f"--cacert {pki}/ca.crt --cert {pki}/healthcheck-client.crt --key {pki}/healthcheck-client.key"
    return sh(f"etcdctl {tls} --endpoints https://{endpoint}:2379 {arguments}")


class Machine:
    def __init__(self, servers, number):
        self.servers, self.name, self.address = servers, f"cp{number}", f"10.78.0.{number}"
        self.files = Path(self.name, "etc/kubernetes")
        sh(f"mkdir -p {self.files}/pki/etcd {self.name}/lib; cp /etc/passwd /etc/hosts {self.name}/etc")
        pid = servers.start(self.name, "unshare --net --uts --mount sleep infinity").pid
        until(lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n")
        self.enter = f"nsenter --target {pid} --net --uts --mount --wd"
        sh(f"ip link add {self.name} up master lan type veth peer name eth0 netns {pid}")
        self.run(f"""
            hostname {self.name}; mount --bind {self.name}/etc /etc; mount --bind {self.name}/lib /var/lib
            ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up
            ip route add default via 10.78.0.254
        """)

    def run(self, script):
        return sh(f"{self.enter} bash -ec {shlex.quote(script)}")

    def manifest(self, pod):
        path = self.files / f"manifests/{pod}.yaml"
        until(lambda: path.exists() and path.read_text())
        return yaml.safe_load(path.read_text())

    def start(self, pod):
        container = self.manifest(pod)["spec"]["containers"][0]
        self.servers.start(f"{self.name}-{pod}", f"{self.enter} {shlex.join(container['command'])}")
        ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
        for kind in ("startup", "liveness", "readiness"):
            get = container[f"{kind}Probe"]["httpGet"]
            url = f"{get['scheme']}://{get['host']}:{ports.get(get['port'], get['port'])}{get['path']}"
            until(lambda url=url: self.run(f"curl -sf --cacert /etc/kubernetes/pki/ca.crt '{url}'"))

    def register(self):
        runtime = {"kubeadm.alpha.kubernetes.io/cri-socket": "unix:///none"}
        api("nodes", {"metadata": {"name": self.name, "annotations": runtime}})
        for name in ("etcd", "kube-apiserver"):
            pod = self.manifest(name)
            pod["metadata"]["name"] += f"-{self.name}"
            pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = "test"
            pod["spec"]["nodeName"] = self.name
            api(PODS, pod)

    def init(self):
        config = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": sh("kubeadm version -o short").strip(),
            "controlPlaneEndpoint": ENDPOINT,
        }
        Path("cluster.yaml").write_text(yaml.dump(config))
        for phase in ("certs all", "kubeconfig all", "etcd local", "control-plane apiserver"):
            self.run(f"kubeadm init phase {phase} --config cluster.yaml")
        user = yaml.safe_load((self.files / "super-admin.conf").read_text())["users"][0]["user"]
        Path("admin.pem").write_bytes(b"".join(map(base64.b64decode, user.values())))
        self.start("etcd")
        self.start("kube-apiserver")
        self.register()
        for phase in ("upload-config all", "bootstrap-token"):
            self.run(f"kubeadm init phase {phase} --config cluster.yaml")

    def join(self):
        shared = "admin.conf pki/{ca,sa,front-proxy-ca,etcd/ca}.*"
        sh(f"cd cp1/etc/kubernetes; cp --parents {shared} {self.files.resolve()}")
        config = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "JoinConfiguration",
            "discovery": {"file": {"kubeConfigPath": ADMIN_CONF}},
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": self.address}},
        }
        Path("join.yaml").write_text(yaml.dump(config))
        self.run("kubeadm join phase control-plane-prepare all --config join.yaml")
        self.run("kubeadm init phase kubeconfig kubelet --config cluster.yaml")
        command = "kubeadm join phase etcd-join --config join.yaml -v 2"
        joining = self.servers.start(f"{self.name}-join", f"{self.enter} {command}")
        self.start("etcd")
        assert joining.wait(TIMEOUT_S) == 0
        self.register()


def voters():
    return {name: id for id, name in re.findall(r"(\w+), started, (\w+), .*false", etcdctl("member list"))}


def write(name):
    api(CONFIG_MAPS, {"metadata": {"name": name, "labels": {"test": "yes"}}})


def test_kubeadm_control_plane_survives_a_leader_kill_and_a_replacement(servers):
    sh("ip link add lan up type bridge; ip address add 10.78.0.254/24 dev lan")
    first, second, third, fourth = (Machine(servers, number) for number in range(1, 5))
    first.init()
    write("a-alone")
    second.join()
    third.join()
    assert list(voters()) == ["cp1", "cp2", "cp3"]
    listening = {line.split()[3] for line in second.run("ss -ltnH").splitlines()}
    assert listening == {"127.0.0.1:2379", "127.0.0.1:2381", "10.78.0.2:2379", "10.78.0.2:2380"}

    second.start("kube-apiserver")
    status = json.loads(etcdctl("endpoint status -w json"))[0]["Status"]
    leader = next(it for it in (first, second, third) if int(voters()[it.name], 16) == status["leader"])
    servers.kill(f"{leader.name}-etcd")
    survivor = second if leader is first else first
    body = {"metadata": {"name": "b-after-kill", "labels": {"test": "yes"}}}
    api(CONFIG_MAPS, body, server=f"{survivor.address}:6443")
    leader.start("etcd")
    until(lambda: api(f"{CONFIG_MAPS}/b-after-kill"))

    print(third.run("kubeadm reset phase remove-etcd-member 2>&1"))
    assert list(voters()) == ["cp1", "cp2"]
    servers.running["cp3-etcd"].wait(TIMEOUT_S)
    api(f"{PODS}/etcd-cp3?gracePeriodSeconds=0", method="DELETE")
    write("c-two-members")
    fourth.join()
    assert list(voters()) == ["cp1", "cp2", "cp4"]
    servers.kill("cp2-kube-apiserver", "cp2-etcd")
    write("d-replaced")
    fourth.start("kube-apiserver")
    found = api(f"{CONFIG_MAPS}?labelSelector=test", server=f"{fourth.address}:6443")["items"]
    assert [it["metadata"]["name"] for it in found] == ["a-alone", "b-after-kill", "c-two-members", "d-replaced"]
