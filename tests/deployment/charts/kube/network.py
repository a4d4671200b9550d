"""Pod networking: each pod has its own network namespace and an address on a shared bridge."""

import itertools
import subprocess
from dataclasses import dataclass
from pathlib import Path

BRIDGE = "pods"
GATEWAY = "10.77.0.1"
_numbers = itertools.count(2)


def run(*words: str | Path) -> None:
    done = subprocess.run(words, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, words))}: {done.stderr}")


def create_bridge() -> None:
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", BRIDGE, "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/16", "dev", BRIDGE)
    run("ip", "link", "set", BRIDGE, "up")


@dataclass(frozen=True)
class Network:
    """The network and UTS namespaces that a pod's containers share. They exist while `files` are mounted."""

    address: str
    veth: str
    files: tuple[Path, Path]

    @staticmethod
    def for_pod(folder: Path, host_name: str) -> "Network":
        number = next(_numbers)
        network = Network(f"10.77.{number // 256}.{number % 256}", f"cable{number}", (folder / "net", folder / "uts"))
        for file in network.files:
            file.touch()
        net, uts = network.files
        run("unshare", f"--net={net}", f"--uts={uts}", "hostname", host_name)
        run("ip", "link", "add", network.veth, "type", "veth", "peer", "name", "eth0", "netns", net)
        run("ip", "link", "set", network.veth, "master", BRIDGE, "up")
        inside = f"ip link set lo up && ip address add {network.address}/16 dev eth0 && ip link set eth0 up"
        run(*network.enter(), "sh", "-c", inside)
        return network

    def enter(self) -> list[str]:
        """Returns the command prefix that runs a command in these namespaces."""
        net, uts = self.files
        return ["nsenter", f"--net={net}", f"--uts={uts}"]

    def remove(self) -> None:
        run("ip", "link", "delete", self.veth)
        for file in self.files:
            run("umount", file)
