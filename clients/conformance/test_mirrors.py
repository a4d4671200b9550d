"""A mirror shows one revision, and recovers by itself."""

import random
import subprocess
import threading
import time

import pytest

from conftest import fails
from driver import COMMANDS
from nodes import BIN, Proxy, free_address, running, until

LIMIT = 1 << 20


def put_all(node, values):
    puts = [{"op": "put", "key": name, "value": str(value)} for name, value in values.items()]
    return str(until(lambda: node.call("POST", "/txn", json={"success": puts})).json()["revision"])


def values(report):
    return [int(it.value) for it in report["items"]]


def all_show(drivers, expected, current=True):
    return until(lambda: all((values(it := db.mirrored()), it["current"]) == (expected, current) for db in drivers))


def test_mirror_follows_its_prefix_and_the_revision_of_the_store(connect, cluster, key):
    drivers = [connect(library, cluster.urls) for library in COMMANDS]
    writer = drivers[0]
    for name in b"\xff", b"gone", b"same":
        writer.put(key + name, b"1")
    for db in drivers:
        db.mirror(key, count=LIMIT)
        assert db.mirrored()["items"] == writer.read("scan", key)
    writer.delete(key + b"gone")
    writer.put(key + b"\xff", b"5")
    revision = writer.put(b"outside")
    for db in drivers:
        report = db.mirrored(revision=revision)
        assert (values(report), report["changed"]) == ([1, 5], 2)
    until(lambda: all(6 in db.mirrored()["totals"] for db in drivers))


@pytest.mark.direct
def test_connection_that_breaks_in_a_load_or_a_revision_shows_no_part_of_it(connect, library, cluster, key):
    names = [key.decode() + name for name in ("a", "b-cut", "c")]
    put_all(cluster[0], dict.fromkeys(names, 1))
    proxy = Proxy(cluster[0], b"b-cut")
    db = connect(library, [proxy.url])
    db.mirror(key, count=LIMIT)
    assert values(db.mirrored()) == [1, 1, 1]
    proxy.cuts = 2
    assert values(db.mirrored(revision=put_all(cluster[0], dict(zip(names, [3, 0, 0], strict=True))))) == [3, 0, 0]
    assert until(lambda: db.mirrored()["totals"]) == [3]


@pytest.mark.direct
def test_server_that_refuses_the_watch_is_left(connect, library, cluster, key):
    proxy = Proxy(cluster[0], b"-cut")
    db = connect(library, [proxy.url, f"http://{cluster[0].etcd}"])
    db.mirror(key, count=LIMIT)
    assert values(db.mirrored(revision=put_all(cluster[0], {f"{key.decode()}-cut": 1}))) == [1]


def test_memory_is_limited(connect, cluster, key):
    drivers = [connect(library, cluster.urls) for library in COMMANDS]
    writer = drivers[0]
    writer.put(key, b"1")
    for db in drivers:
        with fails("mirror_too_large"):
            db.mirror(key, count=100)
        db.mirror(key, count=400)
    writer.put(key, b"2")
    revision = writer.put(key + b"/more", b"3")
    for db in drivers:
        with fails("mirror_too_large"):
            db.mirrored(revision=revision)
    all_show(drivers, [2], current=False)
    writer.delete(key)
    all_show(drivers, [3])


def test_total_is_constant_under_transfers_kills_and_trimming(connect, tmp_path):
    rng, balances = random.Random(1), {f"account/{number:02}": 100 for number in range(20)}

    def transfer(node):
        source, target = rng.sample(list(balances), 2)
        balances[source] -= 7
        balances[target] += 7
        return put_all(node, {name: balances[name] for name in (source, target)})

    with running(tmp_path, flags=["--set=storage.history_max_changes=16"]) as nodes:
        put_all(nodes[0], balances)
        is_open = threading.Event()
        is_open.set()
        urls = [Proxy(node, before=lambda _: is_open.wait()).url for node in nodes]
        drivers = [connect(library, urls) for library in COMMANDS]
        for db in drivers:
            db.mirror(b"account/", count=LIMIT)
        # Each node dies once, so every mirror loses its stream, and cannot resume until its position is trimmed.
        for index, node in enumerate(nodes):
            survivor = nodes[index - 1]
            is_open.clear()
            position = max(int(transfer(survivor)) for _ in range(20))
            node.kill()
            while survivor.get("/status")["oldest_revision"] <= position:
                transfer(survivor)
            node.start()
            is_open.set()
            revision = [transfer(survivor) for _ in range(40)][-1]
            nodes.wait_until_ready()
            for db in drivers:
                report = db.mirrored(revision=revision)
                assert (values(report), report["totals"]) == (list(balances.values()), [2000]), db.library


def test_restored_store_is_loaded_again(connect, tmp_path):
    with running(tmp_path, size=1) as nodes:
        [node], drivers = nodes, [connect(library, nodes.urls) for library in COMMANDS]
        put_all(node, {"a": 1})
        (tmp_path / "backup").write_bytes(node.call("GET", "/backup").content)
        put_all(node, {"a": 2, "b": 3})
        for db in drivers:
            db.mirror(count=LIMIT)
        node.kill()
        all_show(drivers, [2, 3], current=False)
        node.args[node.args.index("--data-dir") + 1] = "restored"
        subprocess.run([BIN / "conure-db", "restore", "--from=backup", *node.args[:4]], cwd=tmp_path, check=True)
        node.start()
        all_show(drivers, [1])


@pytest.mark.long
def test_outages_beyond_the_timeout_are_survived(connect, tmp_path):
    with running(tmp_path, size=2) as nodes:
        drivers = [connect(library, nodes.urls, timeout=2) for library in COMMANDS]
        revision = put_all(nodes[0], {"a": 1})
        for db in drivers:
            with fails("unreachable", "Unavailable"):
                connect(db.library, [f"http://{free_address()}"], timeout=0.5).mirror(count=LIMIT)
            db.mirror(count=LIMIT)
        for node in nodes:
            node.kill()
            time.sleep(8)
            for db in drivers:
                with fails("unreachable", "Unavailable"):
                    db.mirrored(revision=str(int(revision) + 1))
                assert not any(it.mirrored()["current"] for it in drivers)
        for node in nodes:
            node.start()
        put_all(nodes[0], {"a": 2})
        all_show(drivers, [2])


@pytest.mark.long
def test_revoked_permission_is_reported_until_it_is_granted_again(connect, tmp_path):
    with running(tmp_path, size=1, secure=True) as nodes:
        nodes.change_access(set_user={"name": "root", "roles": ["admin"], "password": "a-password"})
        nodes.change_access(set_role={"name": "reader", "read": [""]})
        nodes.change_access(set_user={"name": "ada", "roles": ["reader"], "password": "a-password"})
        drivers = [connect(library, nodes.urls, user="ada", password="a-password") for library in COMMANDS]
        for db in drivers:
            db.mirror(count=LIMIT)
        nodes.change_access(set_role={"name": "reader"})
        revision = put_all(nodes[0], {"a": 1})
        for db in drivers:
            with fails("forbidden", "AccessDenied"):
                db.mirrored(revision=revision)
        nodes.change_access(set_role={"name": "reader", "read": [""]})
        all_show(drivers, [1])
