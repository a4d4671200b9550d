"""Add, touch, copy, rename and search."""

import pytest

from conftest import fails
from driver import COMMANDS
from nodes import Proxy, running
from test_faults import under_leader_kills


def test_adds_are_exact_and_bounded(db, key):
    other, top = key + b"/other", 2**63 - 1
    assert db.add(key, b"%d" % top, ttl=3600) == str(top)
    with fails("overflow"):
        db.add(key, b"1")
    assert db.add(other, b"-1") == db.order(key, b"-1", to=other.decode()) == f"{other.decode()} is 0"
    db.put(other, b" 2\n")
    assert db.order(key, b"-1", to=other.decode()) == [str(top - 1), "1"]


@pytest.mark.direct
def test_add_whose_response_is_lost_is_applied_once(connect, library, cluster, key):
    proxy = Proxy(cluster[0], b"HTTP/1.1 200")
    assert connect(library, [proxy.url]).add(key, b"1") == "1" and proxy.cuts == 0


def test_touch_copy_rename_and_search(db, key, cluster):
    name, value = key.decode(), bytes(range(256)) * 40
    assert db.touch(key, ttl=3600) is None
    old = db.put(key, value)
    assert db.touch(key, ttl=3600).value == value
    for number in range(5):
        db.copy(key, to=f"{name}/{number} +&")
    for options in {}, {"overwrite": True, "revision": old}:
        with fails("condition_failed", "ConditionFailed"):
            db.rename(key, to=f"{name}/0 +&", **options)
    revision = db.rename(key, to=f"{name}/0 +&", overwrite=True)
    with fails("key_not_found"):
        db.copy(key, to="other")
    db.put(key + b"/9")
    found = db.read("scan", key, contains=" +&")
    assert [it.value for it in found] == [value] * 5 and found[0].revision == revision
    assert cluster[0].get(f"/kv?prefix={name}")["items"][0]["expires_at_ms"]


def test_64_buyers_get_exactly_the_stock_under_leader_kills(connect, cluster, key):
    buyers, sums = {"python": 8, "asyncio": 8, "typescript": 16, "go": 16, "rust": 16}, []
    drivers = [connect(library, cluster.urls) for library in buyers]
    drivers[0].put(key, b"1000")
    under_leader_kills(cluster, drivers, 20, lambda db: sums.extend(db.buy(key, count=buyers[db.library])))
    assert sorted(it for it in sums if it is not None) == list(range(1000))
    assert sums.count(None) == 280 and drivers[0].get(key).value == b"0"


def test_kvs_node_refuses_modifications_and_serves_mirrors(connect, tmp_path):
    with running(tmp_path, size=1, kvs=True) as nodes:
        for db in (connect(library, nodes.urls) for library in COMMANDS):
            key = db.library.encode()
            for op in "add", "touch":
                with fails("refused"):
                    db.call(op, key, b"1", ttl=60)
            db.mirror(key, count=1000)
            assert db.mirrored(revision=db.put(key, b"1"))["items"] == [db.get(key)]
