"""The Python library among threads, forks, event loops and the garbage collector."""

import asyncio
import gc
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import uvloop
from conuredb import AsyncClient, Client, Error

from nodes import until

pytestmark = pytest.mark.direct
each_loop = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


@pytest.fixture
def db(cluster):
    with Client(cluster.urls, timeout=60) as client:
        yield client


def run_program(cluster, program):
    prologue = f"import atexit, os, sys, conuredb\ndb = conuredb.Client({cluster.urls}, timeout=60)\n"
    subprocess.run([sys.executable, "-c", prologue + program], check=True)


def test_lock_object_is_entered_once(db, key):
    with db.lock(key, ttl=60) as lock, ThreadPoolExecutor() as pool:
        assert isinstance(pool.submit(lock.__enter__).exception(), RuntimeError)
    with pytest.raises(RuntimeError), lock:
        pass


@each_loop
def test_async_lock_object_serves_one_block_at_a_time(run, cluster, key):
    async def main():
        async with AsyncClient(cluster.urls, timeout=60) as db:
            lock = db.lock(key, ttl=60)
            async with lock as first:
                with pytest.raises(RuntimeError):
                    await asyncio.create_task(lock.__aenter__())
            async with lock as second:
                assert second.fencing_token > first.fencing_token

    run(main())


def test_forked_child_shares_no_session_lock_or_watch(cluster):
    program = """
with db.lock("fork", ttl=60) as lock, db.watch("fork") as watch:
    db.put("fork", "v")
    if not os.fork():
        db.put("fork", "v")
        sys.exit(lock.held or next(watch).version != 1)
    assert os.wait()[1] == 0 and db.txn([lock.guard]).succeeded
    db.put("fork", "v")
    assert [next(watch).version for _ in range(3)] == [1, 2, 3]
"""
    run_program(cluster, program)


def test_exit_handler_releases(db, cluster):
    run_program(cluster, 'watch = db.watch("k"); atexit.register(db.lock("exit", ttl=60).release)')
    assert not list(db.scan("lock/exit/"))


@each_loop
def test_collected_watch_closes_its_connection(run, db, cluster, key):
    def has_no_watchers():
        gc.collect()
        return all("\nconuredb_watchers 0\n" in node.call("GET", "/metrics").text for node in cluster)

    async def main():
        async with AsyncClient(cluster.urls, timeout=60) as other:
            cycle = [db.watch(key), await other.watch(key).__aenter__()]
            cycle.append(cycle)
            del cycle
            assert await asyncio.to_thread(until, has_no_watchers)

    run(main())


@each_loop
def test_watches_outlive_a_canceled_wait_and_their_event_loop(run, db, cluster, key):
    other = AsyncClient(cluster.urls, timeout=60)

    async def begin():
        watch, leaders = await other.watch(key).__aenter__(), other.observe(key)
        assert await anext(leaders) is None
        for feed in watch, leaders:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(feed), 0.05)
        return watch, leaders, db.watch(key)

    async def resume():
        assert await other.put(key, "v") == (await anext(watch)).revision == next(blocking).revision
        async with other.campaign(key, "me", ttl=60):
            assert (await anext(leaders)).text == "me"
        await other.close()
        with pytest.raises(Error, match="closed"):
            await anext(watch)

    watch, leaders, blocking = run(begin())
    run(resume())


def test_closing_the_client_finishes_releases(db, cluster, key):
    async def main():
        async with AsyncClient(cluster.urls, timeout=60) as other:

            async def hold():
                async with other.lock(key, ttl=3600):
                    await asyncio.Future()

            tasks = [asyncio.create_task(hold()) for _ in range(2)]
            await asyncio.to_thread(until, lambda: len(list(db.scan(b"lock/" + key))) == 2)
            for task in tasks:
                task.cancel()
        await asyncio.wait(tasks)
        assert await asyncio.to_thread(until, lambda: not list(db.scan(b"lock/" + key)))

    asyncio.run(main())


def test_stopped_loop_blocks_no_other(cluster, key):
    other, loop = AsyncClient(cluster.urls, timeout=60), asyncio.new_event_loop()
    stalled = [loop.create_task(other.get(key)) for _ in range(40)]
    loop.run_until_complete(asyncio.sleep(0))
    watch = other.watch(key)

    async def main():
        async with other:
            assert await other.put(key, "v") == (await anext(watch)).revision

    asyncio.run(main())
    loop.run_until_complete(asyncio.gather(*stalled, return_exceptions=True))
    loop.close()


def test_mirror_continues_in_a_forked_child(cluster, key):
    program = f"""
config = db.mirror({key})
if os.fork() == 0:
    config.wait_for(db.put({key}, "child"))
    sys.exit(config.get({key}).text != "child")
assert os.wait()[1] == 0
config.wait_for(db.put({key}, "parent"))
"""
    run_program(cluster, program)


def test_first_read_of_a_forked_child_catches_up(cluster, key):
    program = f"""
conuredb._sync.mirror._CONTACT_TIMEOUT = 120
config = db.mirror({key})
if os.fork() == 0:
    for value in "missed", "new":
        db.put({key}, value)
    assert config.get({key}).text == "new"
    assert config._replica.generation == 2, "it has replayed the changes, of which there can be any number"
    sys.exit()
assert os.wait()[1] == 0
"""
    run_program(cluster, program)


def test_forked_child_reads_its_mirror_during_an_outage(cluster):
    program = """
from conuredb.testing import TemporaryNode
with TemporaryNode() as node:
    node.client.put("k", "old")
    config = conuredb.Client(node.url).mirror("k")
if os.fork() == 0:
    sys.exit(config.get("k").text != "old" or config.is_current)
assert os.wait()[1] == 0
"""
    run_program(cluster, program)


def test_asyncio_mirror_is_refused_in_a_forked_child(cluster):
    program = f"""
import asyncio, pytest
config = asyncio.new_event_loop().run_until_complete(conuredb.AsyncClient({cluster.urls}).mirror("fork"))
if os.fork() == 0:
    with pytest.raises(RuntimeError, match="after the fork"):
        config.get("fork")
    os._exit(0)
assert os.wait()[1] == 0 and config.revision
"""
    run_program(cluster, program)


def test_mirror_ends_when_it_is_closed_or_dropped(db, cluster, key):
    with ThreadPoolExecutor() as pool, db.mirror(key) as config:
        changes = config.changes()
        assert len(next(changes)) == 0
        waiting = pool.submit(list, changes)
    assert waiting.result() == [] and not config.is_current
    db.mirror(key)
    until(lambda: all("\nconuredb_watchers 0\n" in node.call("GET", "/metrics").text for node in cluster))


def test_name_that_seems_to_be_missing_keeps_its_addresses(cluster, key, monkeypatch):
    host, lookups, real = "missing.internal", [], socket.getaddrinfo

    def look_up(name, *args, **kwargs):
        if name == host:
            lookups.append(name)
            if len(lookups) > 1:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            name = httpx.URL(cluster.urls[0]).host
        return real(name, *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    for _ in range(3):
        with Client(str(httpx.URL(cluster.urls[0]).copy_with(host=host))) as db:
            db.put(key, "1")
    assert len(lookups) > 1


@pytest.mark.parametrize("is_async", [False, True])
def test_connections_use_the_last_answer_while_lookups_hang(cluster, key, monkeypatch, is_async):
    host, lookups, is_over, real = f"node-{is_async}.internal".lower(), [], threading.Event(), socket.getaddrinfo

    def look_up(name, *args, **kwargs):
        if name in (host, host.encode()):
            lookups.append(name)
            # The first lookup outlasts the connect timeout, and the others the test.
            is_over.wait(2.5 if len(lookups) == 1 else None)
            name = httpx.URL(cluster.urls[0]).host
        return real(name, *args, **kwargs)

    async def put(url):
        async with AsyncClient(url, timeout=60) as db:
            await db.put(key, "1")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    url = str(httpx.URL(cluster.urls[0]).copy_with(host=host))
    try:
        for _ in range(3):
            if is_async:
                asyncio.run(put(url))
            else:
                with Client(url, timeout=60) as db:
                    db.put(key, "1")
    finally:
        is_over.set()
    assert len(lookups) == 2
