"""Counts, folders, limits, batches and previous values."""

import re
from base64 import b64decode

import pytest

from conftest import fails
from driver import Item
from nodes import Proxy, running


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
