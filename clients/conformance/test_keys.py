"""Scenarios on a healthy cluster."""

import json
import random
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from conftest import fails
from driver import Item
from nodes import BIN, HTTP, running, until

ODD = [
    b" a+b%2F&c=d#?;",
    b"/../x//",
    b"\0\r\n\n",
    bytes(range(256)),
    "\ufeffé\u2028\x85🦜".encode(),
    b',"revision":1',
    b"\xff" * 4091,
]


def test_odd_keys_and_values(db, key):
    written = [Item(key + odd, odd, db.put(key + odd, odd)) for odd in [b"", *ODD]]
    assert [db.get(it.key) for it in written] == written
    assert db.read("scan", key) == sorted(written)
    assert db.read("watch", key, revision=written[0].revision, count=len(written)) == written
    assert (db.delete(key), db.delete(key), db.get(key), db.delete_prefix(key)) == (True, False, None, len(ODD))
    with fails("key_too_long"):
        db.put(b"k" * 4097)


@pytest.mark.long
def test_large_values(db, key):
    value = random.Random(1).randbytes(8 << 20)
    item = Item(key, value, db.put(key, value))
    assert [db.get(key)] == db.read("watch", key, revision=item.revision, count=1) == [item]
    with fails("value_too_large"):
        db.put(key, value + b"!")


def test_conditions_and_transactions(db, key):
    first = db.put(key, b"1", absent=True)
    second = db.put(key, b"2", revision=first)
    for op, condition in ("put", {"absent": True}), ("put", {"revision": first}), ("delete", {"revision": first}):
        with fails("condition_failed", "ConditionFailed"):
            db.call(op, key, **condition)
    db.put(key + b"/child")
    assert db.txn(key, b"3", revision=first) == [False, [Item(key, b"2", second)]]
    assert db.txn(key, b"\xff", revision=second) == [True, [db.get(key)._replace(value=b"\xff")]]
    assert db.get(key, revision=first).value == b"1"


def test_scan_stays_at_one_revision(db, key):
    items = [Item(key + bytes([n]), b"", db.put(key + bytes([n]))) for n in range(8)]
    first = db.read("scan", key, count=1)
    db.delete_prefix(key)
    assert first + db.take(count=100) == items
    assert db.read("scan", key, revision=items[-1].revision, reverse=True) == items[::-1]


def test_history_and_expiry(db, key):
    revisions = [db.put(key) for _ in range(101)] + [db.put(key, ttl=0.05)]
    assert [it.kind for it in db.read("watch", key, revision=revisions[-1], count=2)] == ["put", "expire"]
    expiry, *puts = db.read("history", key)
    assert (expiry.kind, puts) == ("expire", [Item(key, b"", it) for it in reversed(revisions)])


def test_update_keeps_the_expiry_exactly(db, key, cluster):
    def stored():
        [item] = cluster[0].get(f"/kv?prefix={key.decode()}")["items"]
        return item["value"], item.get("expires_at_ms"), item.get("lease")

    for lifetime in {"keep": True}, {"ttl": 600}, {"lease": db.lease(ttl=600)}:
        db.put(key, b"0", **lifetime)
        _, *expiry = stored()
        assert any(expiry) != ("keep" in lifetime)
        db.txn(key, b"2", revision=db.put(key, b"1", keep=True), keep=True)
        db.increment(key, count=3)
        assert stored() == ("5", *expiry)


@pytest.mark.direct
def test_trimmed_history_is_an_error(db, key, cluster):
    first, *_, last = (db.put(key) for _ in range(4))
    HTTP.post(f"http://{cluster[0].etcd}/v3/kv/compaction", json={"revision": last}).raise_for_status()
    until(lambda: all(node.get("/status")["oldest_revision"] > int(first) for node in cluster))
    with fails("revision_trimmed", "HistoryTrimmed"):
        db.read("watch", key, revision=first, count=1)


@pytest.mark.direct
def test_lease_id_from_etcd_keeps_all_bits(db, key, cluster):
    lease = 2**63 - 1 - int(key[1:])
    HTTP.post(f"http://{cluster[0].etcd}/v3/lease/grant", json={"ID": str(lease), "TTL": 600}).raise_for_status()
    db.put(key, lease=f"{lease:x}")
    assert db.get(key).lease == f"{lease:x}"


def test_revision_keeps_all_bits(connect, library):
    """No node reaches such a revision, so this server returns the one that a transaction compares."""

    class Echo(BaseHTTPRequestHandler):
        def do_POST(self):
            revision = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["compare"][0]["mod_revision"]
            item = {"key": "k", "value": "", "mod_revision": revision + 0, "create_revision": 1, "version": 1}
            body = {"succeeded": False, "revision": revision, "results": [{"op": "get", "item": item}]}
            self.wfile.write(
                b"HTTP/1.0 200 OK\r\nX-Conure-Served-By: echo\r\n\r\n" + json.dumps(body, separators=",:").encode()
            )

    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        db, revision = connect(library, [f"http://127.0.0.1:{server.server_port}"]), str(2**63 - 1)
        assert db.txn(b"k", revision=revision) == [False, [Item(b"k", b"", revision)]]
        server.shutdown()


def test_kvs_login_survives_a_failover(connect, library, tmp_path):
    env = {"CONURE_USERS_FILE": "users.yaml", "CONURE_CLUSTER_SECRET": "a secret"}
    command = [BIN / "conure-db", "kvs", "add-user", "ada", "--admin", "--password-file", "-"]
    subprocess.run(command, cwd=tmp_path, env=env, input=b"a-password", check=True)
    with running(tmp_path, size=2, kvs=True, env=env) as nodes:
        db = connect(library, nodes.urls, user="ada", password="a-password")
        for node in nodes:
            assert db.put(b"before")
            node.kill()
            assert db.put(b"after")
            node.start()
        with fails("unauthorized", "AccessDenied"):
            connect(library, nodes.urls).put(b"k")


def test_kvs_node_that_has_left_loses_its_clients(connect, library, tmp_path):
    with running(tmp_path, size=2, kvs=True) as nodes:
        db, other = connect(library, nodes.urls), connect(library, nodes.urls)
        db.mirror(b"k", count=1000)
        db.mirrored(revision=db.put(b"k", b"1"))
        nodes[0].call("POST", "/members/leave")
        other.put(b"k", b"2")
        assert nodes[1].call("GET", "/kv/k").text == "2"
        until(lambda: [it.value for it in db.mirrored(revision="1")["items"]] == [b"2"])
        assert connect(library, nodes.urls).get(b"k").value == b"2"
        assert connect(library, nodes.urls[:1]).get(b"k").value == b"1"


def test_kvs_node(connect, library, tmp_path):
    with running(tmp_path, size=1, kvs=True) as nodes:
        db = connect(library, nodes.urls)
        item = Item(b"\xff", b"1", db.put(b"\xff", b"1", ttl=600))
        assert [db.get(item.key)] == db.read("scan") == db.read("watch", revision=item.revision, count=1) == [item]
        nodes[0].kill()
        nodes[0].start()
        db.increment(item.key, count=1)
        assert "expires_at_ms" in nodes[0].get("/kv?prefix=")["items"][0]
        assert db.delete(item.key)
        assert [(it.kind, it.value) for it in db.take(count=2)] == [("put", b"2"), ("delete", b"")]
        with fails("not_found"):
            db.txn(b"k", revision="1")
