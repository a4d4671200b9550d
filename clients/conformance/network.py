"""Machines on one network. Each is a directory and a network namespace, and is known to the others as NAME.example."""

import contextlib
import os
import re
import shutil
import signal
import subprocess

import pytest

from nodes import until

NAMES = ["operator", "one", "two", "three", "four"]
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, start=1)}


@contextlib.contextmanager
def namespace():
    """Yields the PID of a process in new namespaces, which end with it."""
    command = ["unshare", "--net", "--mount", "sh", "-c", "echo ready; read _"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if not holder.stdout.readline():
            pytest.skip("namespaces cannot be created (they need root)")
        yield holder.pid


def enter(pid, directory="/"):
    return ["nsenter", f"--target={pid}", "--net", "--mount", f"--wd={directory}"]


class Machine:
    def __init__(self, root, name, pid):
        self.root, self.name, self.directory, self.process = root, name, root / name, None
        self.address = ADDRESSES[name]
        self.directory.mkdir()
        self.enter = enter(pid, self.directory)
        self.env = {"PATH": os.environ["PATH"], "HOME": self.directory, "NAME": name}
        self.processes = []
        (self.directory / "shell").touch()

    def shell(self, block):
        """Runs commands. The variables that they export stay set."""
        script = f". ./shell\n{self._localize(block)}\nexport -p >shell"
        done = subprocess.run([*self.enter, "bash", "-ec", script], env=self.env, capture_output=True, text=True)
        print(self.name, block, done.stdout, done.stderr)
        return done

    def attempt(self, block, status=0):
        """Returns whether commands end with `status`. A comment after a command must be a part of the output."""
        done = self.shell(block)
        return done.returncode == status and all(it in done.stdout for it in re.findall(r"    # (.*)", block))

    def run(self, block, status=0):
        assert self.attempt(block, status)

    def check(self, block):
        until(lambda: self.attempt(block))

    def status(self, arguments):
        """Returns the HTTP status that curl gets, or 0 if it cannot connect."""
        return int(self.shell(f"curl -sk -m 20 -o /dev/null -w '%{{http_code}}' {arguments}").stdout)

    def start(self, command="conure-db --config conure-db.yml"):
        with open(self.directory / "log", "a") as log:
            words = [*self.enter, "bash", "-c", f"exec env {self._localize(command)}"]
            self.process = subprocess.Popen(words, env=self.env, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self.processes.append(self.process)

    def log(self):
        return (self.directory / "log").read_text()

    def refusal(self, command):
        """Returns the message of a node that must not start."""
        done = self.shell(f"timeout 60 env {command}")
        assert done.returncode in (1, 2)
        return done.stderr

    def stop(self, how=signal.SIGTERM):
        while self.processes:
            with self.processes.pop() as process:
                process.send_signal(how)

    def restart(self, *command):
        self.stop()
        self.start(*command)
        self.check("curl -fs http://localhost:8081/readyz")

    def lose_disk(self):
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.directory / "data")

    def _localize(self, block):
        return block.replace("s3://acme/prod", str(self.root / "bucket"))


@contextlib.contextmanager
def machines_in(root):
    """Yields a machine for each of `NAMES`."""

    def configure(pid, script):
        subprocess.run([*enter(pid), "sh", "-ec", script], check=True)

    if not shutil.which("ip"):
        pytest.skip("iproute2 is not installed")
    hosts = "".join(f"{address} {name}.example\n" for name, address in ADDRESSES.items())
    (root / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
    with contextlib.ExitStack() as stack:
        switch, machines = stack.enter_context(namespace()), []
        configure(switch, "ip link add switch up type bridge")
        for name in NAMES:
            pid = stack.enter_context(namespace())
            configure(switch, f"ip link add {name} up master switch type veth peer name eth0 netns {pid}")
            configure(pid, f"ip link set lo up; ip link set eth0 up; ip address add {ADDRESSES[name]}/24 dev eth0")
            configure(pid, f"mount --bind {root}/hosts /etc/hosts")
            machines.append(Machine(root, name, pid))
            stack.callback(machines[-1].stop, signal.SIGKILL)
        yield machines
