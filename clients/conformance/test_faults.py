"""Broken connections, killed leaders, hung nodes and a lost quorum."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import fails
from driver import COMMANDS
from nodes import Proxy, free_address, running, until


@pytest.mark.direct
def test_write_whose_response_is_lost_is_applied_once(connect, library, cluster, key):
    proxy = Proxy(cluster[0], b"HTTP/1.1 200")
    db = connect(library, [f"http://{free_address()}", proxy.url, cluster[1].url])
    revision = db.put(key, absent=True)
    assert proxy.cuts == 0 and [it.revision for it in db.read("history", key)] == [revision]


@pytest.mark.direct
def test_watch_resumes_in_the_middle_of_a_revision(connect, library, cluster, key):
    puts = [{"op": "put", "key": key.decode() + name, "value": name * 3} for name in "zyxw"]
    revision = cluster[0].call("POST", "/txn", json={"success": puts}).json()["revision"]
    proxy = Proxy(cluster[0], b"xxx", cuts=2)
    db = connect(library, [proxy.url])
    events = db.read("watch", key, revision=str(revision), count=4)
    db.put(key, b"end")
    assert [it.value for it in events + db.take(count=1)] == [b"zzz", b"yyy", b"xxx", b"www", b"end"]
    assert proxy.cuts < 2


@pytest.mark.long
@pytest.mark.direct
def test_error_tells_whether_the_write_was_applied(connect, library, cluster, key):
    with fails("unreachable", "Unavailable", "no"):
        connect(library, [f"http://{free_address()}"], timeout=1).put(key)
    with fails("unreachable", "Unavailable", "unknown"):
        connect(library, [Proxy(cluster[0], b"HTTP", 1000).url, f"http://{free_address()}"], timeout=1).put(key)
    with fails("unreachable", "Unavailable", "yes"):
        connect(library, [Proxy(cluster[0], b'"deleted"', 1000).url], timeout=1).delete_prefix(key)


def under_leader_kills(cluster, drivers, rounds, step):
    """Runs `step` `rounds` times on each driver, and kills the leader after each quarter of the steps."""
    permits, done = threading.Semaphore(0), []
    quarter = len(drivers) * rounds // 4

    def work(db):
        for _ in range(rounds):
            assert permits.acquire(timeout=120)
            done.append(step(db))

    pool = ThreadPoolExecutor(len(drivers))
    workers = [pool.submit(work, db) for db in drivers]
    for phase in range(4):
        permits.release(quarter)
        until(lambda phase=phase: len(done) > phase * quarter or any(it.done() and it.result() for it in workers))
        cluster.crash_leader()
    for worker in workers:
        worker.result()


def test_thousand_increments_under_leader_kills(connect, cluster, key):
    writers, watchers = ([connect(library, cluster.urls) for library in COMMANDS] for _ in range(2))
    revision = writers[0].put(key, b"0")
    for db in watchers:
        db.watch(key, revision=revision)
        db.send("take", count=1002)
    under_leader_kills(cluster, writers, 40, lambda db: db.increment(key, count=5))
    assert writers[0].get(key).value == b"1000"
    writers[0].put(key, b"-1")
    for db in watchers:
        assert [int(it.value) for it in db.receive()] == [*range(1001), -1], db.library


def test_languages_never_hold_one_lock_together(connect, cluster, key):
    holder, tokens = threading.Lock(), []

    def hold(db):
        token = db.lock(key, ttl=60)
        assert holder.acquire(blocking=False)
        tokens.append(int(token))
        assert db.txn(key)[0]
        holder.release()
        db.release()

    under_leader_kills(cluster, [connect(library, cluster.urls) for library in COMMANDS], 20, hold)
    assert tokens == sorted(set(tokens)) and len(tokens) == 100


@pytest.mark.long
@pytest.mark.direct
def test_hung_server_is_left(connect, library, cluster, key):
    writer, watcher, holder = (connect(library, cluster.urls) for _ in range(3))
    watcher.read("watch", key, revision=writer.put(key), count=1)
    holder.lock(key, ttl=10)
    watcher.send("take", count=1)
    cluster[0].process.send_signal(signal.SIGSTOP)
    try:
        started = time.monotonic()
        revision = writer.put(key)
        assert watcher.receive()[0].revision == revision
        assert time.monotonic() - started < 30, "only the idle timeout ended the watch"
        holder.release()
    finally:
        cluster[0].process.send_signal(signal.SIGCONT)
        cluster.wait_until_ready()


@pytest.mark.long
def test_lost_quorum(connect, tmp_path):
    with running(tmp_path) as nodes:
        drivers = [connect(library, nodes.urls, timeout=8) for library in COMMANDS]
        for db in drivers:
            db.put(b"k", b"v")
            db.lock(db.library.encode(), ttl=4)
        for node in nodes[1:]:
            node.kill()
        until(lambda: not nodes[0].get("/status")["leader_id"])
        for db in drivers:
            db.wait_lost()
            assert db.get(b"k", stale=True).value == b"v"
            db.send("put", b"k")
        for db in drivers:
            with fails("no_leader", "Unavailable", "no"):
                db.receive()


@pytest.mark.long
@pytest.mark.direct
def test_watch_leaves_a_node_that_is_cut_off(connect, cluster, key, tmp_path):
    """The survivor of another cluster stands in for that node: it responds, but has no leader and no events."""
    with running(tmp_path, size=2) as (survivor, other):
        other.kill()
        until(lambda: not survivor.get("/status")["leader_id"])
        revision = connect("rust", cluster.urls).put(key)
        drivers = [connect(library, [survivor.url, *cluster.urls]) for library in COMMANDS]
        for db in drivers:
            db.watch(key, revision=revision)
            db.send("take", count=1)
        assert {db.receive()[0].revision for db in drivers} == {revision}
