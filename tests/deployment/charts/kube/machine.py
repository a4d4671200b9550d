"""A machine: its own namespaces and cgroups, with containerd, a kubelet and kube-proxy."""

import json
import os
import resource
import signal
from pathlib import Path

from .images import PAUSE
from .processes import setting, sh, start, succeeds, until

# The address of the control plane, DNS and the tests' clients.
GATEWAY = "10.78.0.254"
SERVICES, PODS = "10.96.0.0/16", "10.244.0.0/16"
ZONE_LABEL = "topology.kubernetes.io/zone"


def create_network() -> None:
    sh(f"""
        mount -t tmpfs tmpfs /run
        ip link set lo up
        ip link add lan address 02:00:00:00:00:01 up type bridge
        ip address add {GATEWAY}/24 dev lan
        sysctl --quiet --write net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0""")


class Machine:
    """The machine `node<number>`. Any process of the tests can control it."""

    def __init__(self, number: int) -> None:
        self.name, self.address, self._pods = f"node{number}", f"10.78.0.{number}", f"10.244.{number}.0/24"
        self.folder = setting("WORK") / self.name

    def install(self) -> None:
        """Creates the machine's network and files."""
        self.folder.mkdir()
        sh(f"""
            ip netns add {self.name}
            ip link add {self.name} up master lan type veth peer name eth0 netns {self.name}
            ip -n {self.name} link set lo up
            ip -n {self.name} address add {self.address}/24 dev eth0
            ip -n {self.name} link set eth0 up
            ip -n {self.name} route add default via {GATEWAY}
            ip route add {self._pods} via {self.address}
            cd {self.folder}
            mkdir -p etc/cni/net.d
            cp /etc/passwd /etc/group /etc/protocols /etc/ld.so.cache etc
            echo '127.0.0.1 localhost' >etc/hosts
            echo 'nameserver {GATEWAY}' >etc/resolv.conf""")
        addresses = {"type": "host-local", "subnet": self._pods, "routes": [{"dst": "0.0.0.0/0"}]}
        bridge = {"type": "bridge", "isGateway": True, "hairpinMode": True, "ipam": addresses}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        (self.folder / "etc/cni/net.d/pods.conflist").write_text(json.dumps(network))
        (self.folder / "containerd.toml").write_text(f"""
            version = 2
            plugins."io.containerd.internal.v1.opt".path = "{self.folder}/opt"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE}"
            disable_apparmor = true
            # No pod is shielded from the OOM killer at the expense of the host's processes.
            restrict_oom_score_adj = true
            cni.bin_dir = "{setting("TOOLS")}/debian/usr/lib/cni"
        """)

    def boot(self) -> None:
        """Starts the machine, up to its container runtime."""
        parents = [Path(path) for path in os.environ["CHARTS_CGROUPS"].split()]
        for parent in parents:
            (parent / self.name).mkdir(exist_ok=True)
            for file in ["cpuset.cpus", "cpuset.mems"]:
                if (parent / file).exists():
                    (parent / self.name / file).write_text((parent / file).read_text())
        enter_cgroups = "".join(f"echo $$ >{parent / self.name}/cgroup.procs; " for parent in parents)
        # Each path begins with /sys/fs/cgroup/HIERARCHY.
        hierarchies = " ".join(parent.parts[4] for parent in parents)
        unshare = "unshare --cgroup --mount --pid --uts --ipc --fork --kill-child --mount-proc"
        boot = f"catatonit -- {Path(__file__).with_name('boot.sh')} {self.name} {hierarchies}"
        command = f"{enter_cgroups} exec nsenter --net=/run/netns/{self.name} {unshare} {boot}"
        outer = start(self.folder / "containerd.log", "sh", "-ec", command).pid
        init = until("a first process", lambda: Path(f"/proc/{outer}/task/{outer}/children").read_text().strip())
        (self.folder / "init.pid").write_text(init)
        (self.folder / "cgroups.sh").write_text(enter_cgroups)
        until(f"containerd in {self.folder}", lambda: succeeds("test -S /run/containerd/containerd.sock", self.enter()))

    def kill(self) -> None:
        """Ends all processes of the machine at once."""
        os.kill(self._init(), signal.SIGKILL)
        until(f"the end of {self.name}", lambda: not Path(f"/proc/{self._init()}").exists())

    def enter(self) -> list[str]:
        """Returns the command prefix that runs a command on this machine."""
        nsenter = f"nsenter --target {self._init()} --cgroup --mount --net --pid --uts --ipc --wdns={self.folder}"
        return ["sh", "-ec", f'. {self.folder}/cgroups.sh; exec {nsenter} "$@"', "sh"]

    def start(self, program: str, *flags: str) -> None:
        start(self.folder / f"{program}.log", *self.enter(), program, *flags)

    def import_images(self, archive: Path) -> None:
        sh(f"ctr --namespace k8s.io images import {archive}", self.enter())

    def kubelet_settings(self) -> dict[str, object]:
        """Returns what a kubelet needs to run without changing the host."""
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "failCgroupV1": False,
            "failSwapOn": False,
            "protectKernelDefaults": True,
            "oomScoreAdj": 0,
            "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
            "makeIPTablesUtilChains": False,
            "volumePluginDir": f"{self.folder}/plugins",
            # An image that is collected cannot be pulled again.
            "imageGCHighThresholdPercent": 100,
            "imageGCLowThresholdPercent": 99,
            "evictionHard": {"memory.available": "100Mi"},
        }

    def proxy_settings(self) -> dict[str, object]:
        """Returns the same for kube-proxy."""
        return {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "mode": "nftables",
            "clusterCIDR": PODS,
            "oomScoreAdj": 0,
            "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        }

    def join(self) -> None:
        """Starts the kubelet and kube-proxy. Each machine is a zone of its own."""
        kubeconfig = os.environ["KUBECONFIG"]
        kubelet = self.kubelet_settings() | {
            "clusterDNS": [GATEWAY],
            "clusterDomain": "cluster.local",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            # A changed Secret reaches the pods after this time instead of a minute.
            "syncFrequency": "10s",
        }
        proxy = self.proxy_settings() | {"clientConnection": {"kubeconfig": kubeconfig}}
        (self.folder / "kubelet.json").write_text(json.dumps(kubelet))
        (self.folder / "proxy.json").write_text(json.dumps(proxy))
        labels = f"--node-labels={ZONE_LABEL}=zone-of-{self.name},node-type=database"
        self.start("kubelet", "--config=kubelet.json", f"--kubeconfig={kubeconfig}", labels)
        self.start("kube-proxy", "--config=proxy.json")
        is_ready = f"kubectl wait --for=condition=Ready --timeout=0 node/{self.name}"
        until(f"the kubelet in {self.folder}", lambda: succeeds(is_ready))

    def _init(self) -> int:
        return int((self.folder / "init.pid").read_text())
