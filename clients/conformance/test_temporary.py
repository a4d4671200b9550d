"""Port 0, and the libraries' temporary nodes."""

import json
import os
import subprocess
import sys

import httpx
import pytest
from conuredb import Client
from conuredb.testing import TemporaryNode

from nodes import HTTP, until


@pytest.mark.parametrize("ending", ["stop_node", "kill"])
def test_nodes_are_separate_and_leave_nothing(connect, library, tmp_path, ending):
    variables = {
        "TMPDIR": tmp_path,
        "CONURE_DATA_DIR": tmp_path / "real",
        "CONURE_JOIN": "true",
        "CONURE_CONFIG": "no.yml",
    }
    drivers = [connect(library, ["http://127.0.0.1:1"], variables=variables) for _ in range(2)]
    urls = [db.start_node() for db in drivers]
    assert [db.put(b"k", absent=True) for db in drivers] == ["2", "2"] and len(list(tmp_path.iterdir())) == 2
    for db, (url, etcd_url) in zip(drivers, urls, strict=True):
        assert HTTP.get(f"{url}/health").json()["node_id"] == "temporary"
        assert httpx.post(f"{etcd_url}/v3/kv/range", json={"key": "aw=="}, trust_env=False).json()["count"] == "1"
        db.process.kill() if ending == "kill" else db.stop_node()
    # A node deletes its directory just before it exits.
    if ending == "kill":
        until(lambda: not any(tmp_path.iterdir()))
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("kill", ["os.kill(os.getpid(), 9)", "os.killpg(os.getpid(), 9)"])
def test_killed_test_with_a_forked_child_leaves_nothing(tmp_path, kill):
    program = f"""
import os, conuredb.testing
node = conuredb.testing.TemporaryNode()
{kill} if os.fork() else os.read(0, 1)
"""
    command, env = [sys.executable, "-c", program], {**os.environ, "TMPDIR": tmp_path}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, start_new_session=True) as test:
        assert test.wait() == -9
        until(lambda: not any(tmp_path.iterdir()))


def test_four_nodes_share_a_tmpfs_of_64_mb(tmp_path):
    program = """
import os, conuredb.testing
nodes = [conuredb.testing.TemporaryNode() for _ in range(4)]
for node in nodes:
    for number in range(20):
        node.client.put(f"k{number}", os.urandom(50_000))
for node in nodes[1:]:
    node.close()
nodes[0].client.put("largest", os.urandom(8 << 20))
"""
    mount = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o size=64m test "$0" && TMPDIR=$0 "$@"', tmp_path]
    if subprocess.run([*mount, "true"], capture_output=True).returncode:
        pytest.skip("mounting needs root")
    subprocess.run([*mount, sys.executable, "-c", program], check=True)


def test_url_with_a_path(connect, library):
    with TemporaryNode("--eventual") as node:
        db = connect(library, [f"{node.url}/eventual/"])
        db.put(b"k", b"v")
        assert node.client.get("k") is None and db.get(b"k").value == b"v"
        assert subprocess.check_output(["conuresh", "--server", f"{node.url}/eventual", "get", "k"]).strip() == b"v"


def test_failed_start_names_the_cause(capfd, monkeypatch, tmp_path):
    with pytest.raises(RuntimeError, match="did not start"):
        TemporaryNode(f"--data-dir={tmp_path}")
    assert "cannot be combined with data_dir" in capfd.readouterr().err and tmp_path.exists()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FileNotFoundError, match="PATH"):
        TemporaryNode()


def test_nodes_on_port_0_form_a_cluster(conure_node):
    with TemporaryNode("--node-id=node2", f"--seeds={conure_node.url}") as second:
        until(lambda: HTTP.get(f"{second.url}/readyz").is_success)
        members = HTTP.get(f"{conure_node.url}/raft/config").json()["servers"]
        assert {it["http_address"] for it in members} == {conure_node.url, second.url}
        assert second.client.put("k", "v") == conure_node.client.get("k").revision


def test_node_on_port_0_keeps_its_data(tmp_path):
    flags = [f"--{name}-addr=127.0.0.1:0" for name in ("raft", "http", "etcd")]
    place = {"cwd": tmp_path, "env": {"PATH": os.environ["PATH"]}}
    settings = subprocess.check_output(["conure-db", *flags, "--check-config"], **place)
    (tmp_path / "settings.yml").write_bytes(settings)
    for starts in 1, 2:
        command = ["conure-db", "--config=settings.yml", "--print-addresses"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, **place) as node:
            try:
                with Client(json.loads(node.stdout.readline())["http"], timeout=60) as db:
                    assert db.add("starts") == starts
            finally:
                node.kill()
