"""Runs the `sh` blocks of docs/guides on one cluster. The test itself does what their text asks for, such as restarts.

A machine is a directory and a loopback address. A comment after a command is a part of its output.
"""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from nodes import HOST, HTTP, free_address, until

GUIDES = Path(__file__).parents[2] / "docs/guides"
PORTS = {port: free_address().partition(":")[2] for port in ("7001", "7009", "8080", "8081", "8089", "8443")}
# `HOST` is unique to this process. Its second byte is at most 65, so these are too.
_, SECOND, REST = HOST.split(".", 2)
HOSTS = {name: f"127.{int(SECOND) + 64 * n}.{REST}" for n, name in enumerate(["one", "two", "three"])}
HOSTS["four"] = HOSTS["three"]


def blocks(guide):
    return re.findall(r"^```sh\n(.*?)^```", (GUIDES / f"{guide}.md").read_text(), re.S | re.M)


class Machine:
    def __init__(self, root, name):
        self.root, self.name, self.directory, self.process = root, name, root / name, None
        self.host = HOSTS.get(name, "")
        self.directory.mkdir()
        self.env = {"PATH": os.environ["PATH"], "HOME": self.directory, "NAME": name, **HOSTS}
        (self.directory / "shell").touch()

    def localize(self, block):
        block = re.sub(r"\$(\w+)\.example", r"${!\1}", block)
        block = re.sub(r"(\w+)\.example", lambda name: HOSTS[name[1]], block)
        block = re.sub(r"(: ?)(7001|7009|8080|8081|8089|8443)", lambda port: port[1] + PORTS[port[2]], block)
        return block.replace("localhost", self.host).replace("s3://acme/prod", str(self.root / "bucket"))

    def attempt(self, block, status=0):
        script = f". ./shell\n{self.localize(block)}\nexport -p >shell"
        done = subprocess.run(["bash", "-ec", script], cwd=self.directory, env=self.env, capture_output=True, text=True)
        print(self.name, block, done.stdout, done.stderr)
        return done.returncode == status and all(it in done.stdout for it in re.findall(r"    # (.*)", block))

    def run(self, block, status=0):
        assert self.attempt(block, status)

    def check(self, block):
        until(lambda: self.attempt(block))

    def start(self):
        ports = {"RAFT": "7001", "HTTP": "8081", **({"HTTPS": "8443"} if (self.directory / "tls").exists() else {})}
        env = {f"CONURE_{name}_ADDR": f"{self.host}:{PORTS[port]}" for name, port in ports.items()}
        command = blocks("three-machines")[2].split()
        self.process = subprocess.Popen(command, cwd=self.directory, env=self.env | env | {"CONURE_ETCD_ADDR": "none"})

    def stop(self, how=signal.SIGTERM):
        if self.process:
            self.process.send_signal(how)
            self.process.wait()

    def restart(self):
        self.stop()
        self.start()
        until(lambda: HTTP.get(f"http://{self.host}:{PORTS['8081']}/readyz").is_success)

    def lose_disk(self):
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.directory / "data")


@pytest.fixture
def machines(tmp_path):
    """Yields the operator's machine, the three of a running cluster, and a spare one."""
    operator, *nodes = (Machine(tmp_path, name) for name in ["operator", *HOSTS])
    create_secret, configure, _, check = blocks("three-machines")
    operator.run(create_secret)
    try:
        for node in nodes:
            shutil.copy(operator.directory / "secret", node.directory)
            node.run(configure)
        for node in nodes[:3]:
            node.start()
        operator.check(check)
        operator.check("conuresh put color blue")
        yield operator, nodes[:3], nodes[3]
        operator.check("conuresh get color    # blue")
    finally:
        for node in nodes:
            node.stop(signal.SIGKILL)


@pytest.mark.long
def test_securing_and_a_slow_cluster(machines):
    operator, nodes, _ = machines
    certify, allow_tls, require_tls, add_users, check = blocks("securing")
    operator.run(certify)
    for change in allow_tls, require_tls:
        for node in nodes:
            shutil.copytree(operator.directory / "certs" / node.name, node.directory / "tls", dirs_exist_ok=True)
            node.run(change)
            node.restart()
    operator.run(add_users)
    for block in check, *blocks("slow-cluster"):
        operator.check(block)


@pytest.mark.long
def test_replacing_a_node(machines):
    operator, [one, _, three], four = machines
    start, remove, check = blocks("replacing-a-node")
    assert start == blocks("three-machines")[2]
    one.lose_disk()
    one.restart()
    operator.check(check)
    three.lose_disk()
    operator.run(remove)
    four.restart()
    operator.check(check)


def rehearse(operator, machine, member):
    restore, start, recover, check = blocks("rehearsing")
    member.stop()
    shutil.copytree(member.directory / "data", machine.directory / "member")
    member.restart()
    for create, name in (restore, "copy"), (recover, member.name):
        machine.run(create)
        command = machine.localize(start.replace("copy", name)).split()
        with subprocess.Popen(command, cwd=machine.directory, env=machine.env) as copy:
            try:
                machine.check(check)
            finally:
                copy.kill()
        shutil.rmtree(machine.directory / "rehearsal")
    operator.check("conuresh doctor")


@pytest.mark.long
def test_bucket_and_a_lost_quorum(machines, tmp_path):
    operator, [one, survivor, three], _ = machines
    configure, check_backup = blocks("bucket")
    (tmp_path / "bucket").mkdir()
    for node in one, survivor, three:
        node.run(configure)
        node.restart()
    operator.check(check_backup)
    rehearse(operator, one, survivor)
    inspect, recover, check = blocks("lost-quorum")
    one.lose_disk()
    three.lose_disk()
    survivor.stop()
    survivor.run(inspect, status=1)
    survivor.run(recover)
    for node in survivor, one, three:
        node.restart()
    operator.check(check + check_backup)


@pytest.mark.long
def test_upgrading(machines):
    operator, [one, two, three], _ = machines
    prepare, wait, check = blocks("upgrading")
    operator.run(prepare)
    for node in two, three, one:
        node.stop()
        node.start()
        node.run(wait)
    operator.run(check)


def test_kvs_on_three_machines(tmp_path):
    operator, *nodes = (Machine(tmp_path, name) for name in ["operator", "one", "two", "three"])
    prepare, configure, start, check, await_copy, retire = blocks("kvs-three-machines")

    def start_kvs(node):
        node.process = subprocess.Popen(start.split(), cwd=node.directory, env=node.env)

    operator.run(prepare)
    try:
        for node in nodes:
            for name in "secret", "users.yaml":
                shutil.copy(operator.directory / name, node.directory)
            node.run(configure)
            start_kvs(node)
        operator.check(check)
        nodes[0].lose_disk()
        start_kvs(nodes[0])
        operator.run(await_copy)
        remove, confirm = retire.splitlines()
        operator.run(remove)
        operator.check(confirm)
    finally:
        for node in nodes:
            node.stop(signal.SIGKILL)
