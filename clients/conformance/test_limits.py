"""Timeouts, and the number of connections."""

import threading
import time

import pytest

from conftest import fails
from nodes import Proxy, until

pytestmark = pytest.mark.direct


def test_burst_uses_few_connections(connect, library, cluster, key):
    # The first calls are slow, so that all threads have started before any ends.
    opens = time.monotonic() + 2.5
    proxy = Proxy(cluster[0], before=lambda _: time.sleep(max(0, opens - time.monotonic())))
    assert connect(library, [proxy.url], timeout=120).burst(key, count=600) == 0
    assert proxy.connections < 300


@pytest.mark.long
def test_keep_alives_pass_a_burst(connect, library, cluster, key):
    renewals, unblocked = [], threading.Event()

    def hold_back(data):
        renewals.extend([data] * (b"/keepalive" in data))
        if data.startswith(b"PUT /kv?key=k"):
            unblocked.wait()

    db = connect(library, [Proxy(cluster[0], before=hold_back).url])
    db.lock(key, ttl=3)
    db.send("burst", key, count=300)
    until(lambda: len(renewals) > 3)
    unblocked.set()
    assert db.receive() == 0
    db.release()


@pytest.mark.long
def test_timeout_includes_the_wait_for_a_connection_and_a_login(connect, library, cluster, key):
    for credentials in {}, {"user": "ada", "password": "a-password"}:
        db = connect(library, [Proxy(cluster[0], before=lambda _: time.sleep(20)).url], timeout=1, **credentials)
        started = time.monotonic()
        assert db.burst(key, count=640) == 640
        with fails("unreachable", "Unavailable"):
            db.read("watch", key, count=1)
        assert time.monotonic() - started < 5


@pytest.mark.long
def test_timeout_includes_leaving_the_queue(connect, library, cluster, key):
    connect("rust", cluster.urls).lock(key, ttl=60)
    db = connect(library, [Proxy(cluster[0], before=lambda data: b"DELETE" in data and time.sleep(20)).url])
    started = time.monotonic()
    assert db.lock(key, ttl=60, wait=1) is None
    assert time.monotonic() - started < 4
