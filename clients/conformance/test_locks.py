"""Leases, locks and elections."""

import subprocess

import pytest

from conftest import fails
from nodes import BIN, Proxy, until


def queue(cluster, name):
    items = cluster[0].get(f"/kv?prefix=lock/{name.decode()}/")["items"]
    return sorted(items, key=lambda it: it["create_revision"])


@pytest.mark.parametrize("tool", ["conuresh", "etcdctl"])
@pytest.mark.direct
def test_lock_is_shared_with(tool, db, key, cluster):
    command = {
        "conuresh": [BIN / "conuresh", "--server", cluster[0].url, "lock", "--ttl", "60s", key],
        "etcdctl": [
            "etcdctl",
            "--endpoints",
            cluster[0].etcd,
            "--dial-timeout=60s",
            "lock",
            "--ttl=60",
            b"lock/" + key,
            "--",
        ],
    }[tool]
    first, flag = db.lock(key, ttl=60), cluster[0].directory / key.decode()
    with subprocess.Popen([*command, "sh", "-c", 'touch "$0"; while [ -e "$0" ]; do sleep 0.05; done', flag]) as other:
        try:
            until(lambda: len(queue(cluster, key)) == 2)
            assert not flag.exists()
            db.release()
            until(flag.exists)
            db.send("lock", key, ttl=60)
            until(lambda: len(queue(cluster, key)) == 2)
            flag.unlink()
            assert int(db.receive()) > int(first) and len(queue(cluster, key)) == 1
        finally:
            flag.unlink(missing_ok=True)
            other.kill()


def test_election(connect, db, key, cluster):
    observer, rival = connect(db.library, cluster.urls), connect("rust", cluster.urls)
    rival.campaign(key + b"/nested", ttl=60)
    assert observer.read("observe", key, count=1) == [None]
    db.campaign(key, b"one", ttl=60)
    assert observer.take(count=1)[0].value == b"one"
    rival.send("campaign", key, b"rival", ttl=60)
    until(lambda: any(it["value"] == "rival" for it in cluster[0].get(f"/kv?prefix=election/{key.decode()}/")["items"]))
    db.proclaim(value=b"two")
    assert observer.take(count=1)[0].value == b"two"
    db.release()
    rival.receive()
    assert observer.take(count=1)[0].value == b"rival"


@pytest.mark.long
def test_waiter_gives_up_and_leaves_the_queue(connect, db, key, cluster):
    connect("rust", cluster.urls).lock(key, ttl=60)
    assert db.lock(key, ttl=60, wait=1) is None
    assert len(queue(cluster, key)) == 1


@pytest.mark.long
def test_lease_outlives_its_ttl_until_released(db, key):
    lease = db.lease(ttl=2)
    db.put(key, lease=lease)
    db.read("watch", key + b"/timer", revision=db.put(key + b"/timer", ttl=3), count=2)
    assert db.get(key).lease == lease
    db.release()
    assert db.get(key) is None
    with fails("lease_not_found", "LeaseLost"):
        db.put(key, lease=lease)


@pytest.mark.long
@pytest.mark.parametrize("target", ["/leases/{lease}", "/kv/{key}"])
def test_holder_learns_that_its_lock_was_taken(target, db, key, cluster):
    db.lock(key, ttl=3)
    assert db.txn(key)[0]
    cluster[0].call("DELETE", target.format(**queue(cluster, key)[0]))
    db.wait_lost()
    assert not db.txn(key)[0]
    with fails("lease_lost", "LeaseLost"):
        db.release()


def test_threads_of_one_client_exclude_each_other(db, key):
    assert db.contend(key, ttl=60, count=4) == 1


def test_try_lock(connect, db, key, cluster):
    rival = connect("rust", cluster.urls)
    first = rival.try_lock(key, ttl=60)
    assert db.try_lock(key, ttl=60) is None and len(queue(cluster, key)) == 1
    rival.release()
    assert int(db.try_lock(key, ttl=60)) > int(first) and db.txn(key)[0]


@pytest.mark.direct
def test_shell_tries_a_lock(cluster, key):
    lock = [BIN / "conuresh", "--server", cluster[0].url, "lock", "--try", "--ttl", "60s", key]
    assert [subprocess.call([*lock, "true"]), subprocess.call([*lock, *lock, "true"])] == [0, 5]


def test_canceled_caller_releases(db, key, cluster):
    db.lock(key, ttl=3600)
    db.release(canceled=True)
    until(lambda: not queue(cluster, key))


@pytest.mark.parametrize("target", ["/leases/{lease}", "/kv/{key}"])
def test_release_reports_a_loss_since_the_last_renewal(target, db, key, cluster):
    db.lock(key, ttl=3600)
    db.put(key, lease=queue(cluster, key)[0]["lease"])
    cluster[0].call("DELETE", target.format(**queue(cluster, key)[0]))
    with fails(kind="LeaseLost"):
        db.release()


@pytest.mark.long
@pytest.mark.direct
def test_failed_release_is_not_a_success(connect, library, key, cluster):
    is_down = True

    def refuse(data):
        if is_down and data.startswith(b"DELETE"):
            raise OSError

    db = connect(library, [Proxy(cluster[0], before=refuse).url], timeout=1)
    db.lock(key, ttl=3600)
    with fails("unreachable", applied="unknown"):
        db.release()
    is_down = False
    if library != "rust":  # Its release consumes the lock, so it cannot be repeated.
        db.release()
        assert not queue(cluster, key)


@pytest.mark.long
def test_scoped_lock_that_was_lost_fails(db, key, cluster):
    db.send("outlast", key, ttl=3)
    cluster[0].call("DELETE", "/leases/" + until(lambda: queue(cluster, key))[0]["lease"])
    with fails("lease_lost", "LeaseLost"):
        db.receive()
