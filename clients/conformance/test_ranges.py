"""Counts, folders, limits, pages, gets of several keys, batches and previous values."""

import re
from base64 import b64decode

import pytest

from conftest import fails
from driver import Item
from nodes import Proxy, nginx, running, until


@pytest.fixture(scope="module")
def node_with_small_pages(tmp_path_factory):
    with running(tmp_path_factory.mktemp("pages"), 1, flags=["--set=limits.max_scan_results=2"]) as [node]:
        yield node


def test_count_usage_and_folders(connect, library, node_with_small_pages, key):
    db, names = connect(library, [node_with_small_pages.url]), [b"a:1", b"a::", b"b:1", b"c/1", b"d:1", b"\xff:1"]
    *_, revision = (db.put(key + name, b"vv") for name in names)
    folders = [(key + b"a:", 2, 20), (key + b"b:", 1, 10), (key + b"d:", 1, 10), (key + b"\xff:", 1, 10)]
    for options in {}, {"revision": revision}:
        assert (db.count(key, **options), db.usage(key, **options)) == (6, [6, 60])
        assert [(b64decode(prefix), *size) for prefix, *size in db.folders(key, **options)] == folders
        assert library != "go" or len(db.folders(key, limit=3, **options)) == 3
        db.delete_prefix(key)
    assert (db.count(key), db.usage(key), db.folders(key)) == (0, [0, 0], [])


@pytest.mark.direct
def test_scan_fetches_no_more_than_its_limit(connect, library, cluster, key):
    pages = []
    db = connect(library, [Proxy(cluster[0], before=lambda data: pages.extend(re.findall(rb"limit=(\d+)", data))).url])
    items = [Item(key + bytes([n]), b"", db.put(key + bytes([n]))) for n in range(8)]
    for limit, sizes in (0, b""), (1, b"1"), (3, b"3"), (5, b"32"), (100, b"333"):
        pages.clear()
        assert (db.read("scan", key, limit=limit), b"".join(pages)) == (items[:limit], sizes)
    assert db.read("scan", key, limit=4, reverse=True) == items[:3:-1]


def test_scan_that_reaches_its_limit_pins_nothing(connect, library, node_with_small_pages, key):
    def pins():
        return int(re.search(r"^conuredb_http_pinned_scans (\d+)", node.call("GET", "/metrics").text, re.M)[1])

    node = node_with_small_pages
    db = connect(library, [node.url])
    for number in range(4):
        db.put(key + bytes([number]))
    before = pins()
    assert len(db.read("scan", key, limit=2)) == 2 and len(db.page(key, limit=1)[0]) == 1 and pins() <= before
    # The server shortens this page, so its cursor is needed.
    db.call("scan", key, limit=3)
    assert len(db.take(count=1)) == 1 and pins() > 0


@pytest.mark.parametrize("reverse", [False, True])
def test_pages_continue_after_their_last_key(connect, library, node_with_small_pages, key, reverse):
    db = connect(library, [node_with_small_pages.url])
    names = [b"", b"\0", b"a", b"b", b"\xfb\xff", b"\xff" * (4096 - len(key))]
    items = sorted((Item(key + name, b"v", db.put(key + name, b"v")) for name in names), reverse=reverse)
    for limit in 1, 3, 4, 6, 7:
        found, token = [], ""
        for start in range(0, len(items), limit):
            page, token = db.page(key, limit=limit, reverse=reverse, token=token)
            assert page == items[start : start + limit] and re.fullmatch(r"[\w-]*", token or "")
            found += page
            assert bool(token) == (found != items)
    token = db.page(key, limit=2, reverse=reverse)[1]
    db.delete(items[1].key)
    db.delete(items[2].key)
    assert db.page(key, token=token, reverse=reverse)[0] == items[3:]
    for prefix, options in (b"other", {"token": token}), (key, {"token": "é!"}), (key, {"limit": 0}):
        with fails("bad_parameter"):
            db.page(prefix, **options)


def test_get_many_reads_one_revision(db, key):
    items = [Item(key + b"%d\xff" % n, b"v", db.put(key + b"%d\xff" % n, b"v")) for n in range(20)]
    names = b",".join([key + b"missing", *(it.key for it in items), items[0].key])
    assert db.get_many(value=names) == [None, *items, items[0]] and db.get_many() == []
    db.delete_prefix(key)
    assert db.get_many(value=names, revision=items[1].revision) == [None, *items[:2], *[None] * 18, items[0]]


@pytest.mark.direct
def test_get_many_does_not_see_a_write_between_its_requests(connect, library, cluster, key):
    def write_before_the_second_key(data):
        if b"key=" + key + b"b" in data:
            cluster[0].call("PUT", f"/kv/{key.decode()}b", content="late")

    db = connect(library, [Proxy(cluster[0], before=write_before_the_second_key).url])
    assert db.get_many(value=b"%ba,%bb" % (key, key)) == [None, None]
    assert db.get(key + b"b").value == b"late"


def test_get_many_refuses_to_mix_the_revisions_of_kvs_nodes(connect, library, tmp_path):
    with running(tmp_path, size=2, kvs=True) as nodes, nginx(nodes) as balancer:
        revision = connect(library, [nodes[0].url]).put(b"k", b"v")
        until(lambda: nodes[1].call("GET", "/kv?key=k"))
        keys = b",".join([b"k"] * 8)
        assert connect(library, [nodes[0].url]).get_many(value=keys) == [Item(b"k", b"v", revision)] * 8
        with fails("bad_parameter"):
            connect(library, [balancer]).get_many(value=keys)


def test_delete_in_batches(db, key):
    *_, last = (int(db.put(key + bytes([n]))) for n in range(5))
    with fails("bad_parameter"):
        db.delete_batches(key, count=0)
    assert (db.delete_batches(key, count=2), db.delete_batches(key, count=2)) == (5, 0)
    revisions = [it.revision for it in db.read("watch", key, revision=str(last + 1), count=5)]
    assert [revisions.count(it) for it in revisions] == [2, 2, 2, 2, 1]


def test_watch_reports_previous_values(db, key):
    key += b"\xff"
    first, second = (Item(key, value, db.put(key, value)) for value in (b"", b"\xfe"))
    db.delete(key)
    events = db.read("watch", key, revision=first.revision, previous=True, count=3)
    assert [it.previous for it in events] == [None, first, second]
