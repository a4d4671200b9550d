"""A watch delivers or fails."""

import shutil
import signal
import threading
import time

import httpx
import pytest

from conftest import fails
from driver import COMMANDS
from nodes import ADMIN_TOKEN, Proxy, running, until


@pytest.mark.direct
def test_write_right_after_the_opening_is_delivered(connect, library, cluster, key):
    proxy = Proxy(cluster[0], before=lambda data: data.startswith(b"GET /watch") and time.sleep(0.3))
    db = connect(library, [proxy.url])
    db.watch(key)
    revision = db.put(key)
    assert db.take(count=1)[0].revision == revision


def test_position_and_close(db, key, cluster):
    puts = [{"op": "put", "key": key.decode() + name, "value": ""} for name in "ab"]
    revision = cluster[0].call("POST", "/txn", json={"success": puts}).json()["revision"]
    db.read("watch", key, revision=str(revision), handle=True, count=1)
    assert int(db.position()) == revision
    db.take(count=1)
    assert int(db.position()) == revision + 1
    assert db.close_watch() is None
    until(lambda: all("\nconuredb_watchers 0\n" in node.call("GET", "/metrics").text for node in cluster))


@pytest.mark.parametrize("replacement", ["another cluster", "an earlier copy"])
def test_replaced_store_is_an_error(replacement, connect, tmp_path):
    with running(tmp_path, size=1) as nodes:
        [node], drivers = nodes, [connect(library, nodes.urls) for library in COMMANDS]
        node.kill()
        shutil.copytree(tmp_path / node.name, tmp_path / "an earlier copy")
        node.start()
        revision = drivers[0].put(b"k")
        for db in drivers:
            db.watch(b"k", revision=str(int(revision) + 1))
            db.send("take", count=1)
        until(lambda: f"\nconuredb_watchers {len(drivers)}\n" in node.call("GET", "/metrics").text)
        node.process.terminate()
        node.process.wait()
        node.args[node.args.index("--data-dir") + 1] = replacement
        for db in drivers:
            db.process.send_signal(signal.SIGSTOP)
        node.start()
        for _ in range(3 if replacement == "another cluster" else 0):
            until(lambda: node.call("PUT", "/kv/k", content=""))
        for db in drivers:
            db.process.send_signal(signal.SIGCONT)
        for db in drivers:
            with fails("revision_trimmed", "HistoryTrimmed"):
                db.receive()


def test_node_without_a_leader_ends_watches_behind_one_address(connect, tmp_path):
    with running(tmp_path, size=2) as nodes:
        openings = {library: [] for library in COMMANDS}
        drivers = [connect(library, [Proxy(nodes[0], before=openings[library].append).url]) for library in COMMANDS]
        revision = drivers[0].put(b"k")
        for db in drivers:
            db.read("watch", b"k", revision=revision, count=1)
            db.send("take", count=1)
        nodes[1].kill()
        assert '"code":"not_ready"' in httpx.get(f"{nodes[0].url}/watch?key=k", timeout=60, trust_env=False).text
        until(lambda: all(b"".join(it).count(b"GET /watch") > 1 for it in openings.values()))
        nodes[1].start()
        revision = connect("rust", nodes.urls).put(b"k")
        assert {db.receive()[0].revision for db in drivers} == {revision}


@pytest.mark.long
def test_outage_beyond_the_timeout_is_survived_with_an_expired_token(connect, tmp_path):
    with running(tmp_path, size=2, secure=True) as nodes:
        nodes.change_access(set_user={"name": "ada", "roles": ["admin"], "password": "a-password"})
        revision, drivers = nodes[0].call("PUT", "/kv/k", content="").headers["x-conure-revision"], []
        for library in COMMANDS:
            token = nodes[0].call("POST", "/login", json={"user": "ada", "ttl": "3s"}).json()["token"]
            db = connect(library, nodes.urls[:1], 6, user="ada", password="a-password", token=token)
            db.read("watch", b"k", revision=revision, count=1)
            db.send("take", count=1)
            drivers.append(db)
        nodes[1].kill()
        time.sleep(20)
        nodes[1].start()
        revision = connect("rust", nodes.urls, token=ADMIN_TOKEN).put(b"k")
        assert {db.receive()[0].revision for db in drivers} == {revision}


@pytest.mark.long
@pytest.mark.direct
def test_stream_that_never_has_data_is_an_error(connect, library, cluster, key):
    with fails("unreachable", "Unavailable"):
        connect(library, [Proxy(cluster[0], b"retry:", 1000).url], timeout=1).read("watch", key, count=1)


@pytest.mark.long
def test_load_balancer_that_hangs_during_an_outage_is_survived(connect, tmp_path):
    with running(tmp_path, size=2) as nodes:
        is_open = threading.Event()
        is_open.set()
        url, revision = Proxy(nodes[0], before=lambda _: is_open.wait()).url, connect("rust", nodes.urls).put(b"k")
        drivers = [connect(library, [url], timeout=2) for library in COMMANDS]
        for db in drivers:
            db.read("watch", b"k", revision=revision, count=1)
            db.send("take", count=1)
        is_open.clear()
        with nodes[1].paused():
            time.sleep(12)
        is_open.set()
        revision = connect("rust", nodes.urls).put(b"k")
        assert {db.receive()[0].revision for db in drivers} == {revision}
