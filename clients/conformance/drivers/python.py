"""Drives `Client` or, with the argument `asyncio`, `AsyncClient`. ../driver.py describes the protocol."""

import asyncio
import contextlib
import inspect
import json
import ssl
import sys
import threading
import time
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple

import httpx
from conuredb import AsyncClient, Client, Error, Item, OutOfBounds, txn

IS_ASYNC = sys.argv[1:] == ["asyncio"]


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def concurrently(count, work):
    """Runs `work` in tasks, or for the blocking client in threads."""
    if IS_ASYNC:
        return await asyncio.gather(*(work() for _ in range(count)))
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(lambda _: run_blocking(work()), range(count)))


def run_blocking(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value


async def enter(stack, manager):
    return await done((stack.enter_async_context if IS_ASYNC else stack.enter_context)(manager))


def encode(item):
    if not isinstance(item, Item):
        return b64encode(item).decode()
    return {
        "key": item.key,
        "value": item.value,
        "revision": str(item.revision),
        "kind": getattr(item, "kind", "put"),
        "lease": item.lease,
        "timeMs": item.time_ms,
        "user": item.user,
        "previous": getattr(item, "previous", None),
    }


class Driver:
    def __init__(self, servers, ca=None, cert=None, cert_key=None, **options):
        tls = ca and ssl.create_default_context(cafile=ca)
        if cert:
            tls.load_cert_chain(cert, cert_key)
        self.db = (AsyncClient if IS_ASYNC else Client)(servers, tls=tls, **options)
        self.bare, self.server = (httpx.AsyncClient if IS_ASYNC else httpx.Client)(), servers[0]
        self.stack = contextlib.AsyncExitStack()

    async def hold(self, manager):
        self.held = await enter(self.stack, manager)
        return self.held

    def audit(self, snapshot):
        self.totals.add(sum(int(it.value) for it in snapshot.values()))

    async def audit_all(self):
        with contextlib.suppress(Error):
            changes = self.mirror.changes()
            while (snapshot := await done((anext if IS_ASYNC else next)(changes, None))) is not None:
                self.audit(snapshot)

    async def execute(self, op, key="", value="", revision=None, ttl=None, lease=None, count=0, wait=None, **flags):
        db, key, value, revision = self.db, b64decode(key), b64decode(value), revision and int(revision)
        ttl = "keep" if "keep" in flags else ttl
        match op:
            case "get":
                return await done(db.get(key, revision=revision, **flags))
            case "get_many":
                return await done(db.get_many(filter(None, value.split(b",")), revision=revision, **flags))
            case "page":
                page = await done(db.page(key, revision=revision, **flags))
                return page.items, page.next
            case "put":
                return str(
                    await done(
                        db.put(key, value, ttl=ttl, lease=lease, if_revision=revision, if_absent="absent" in flags)
                    )
                )
            case "delete":
                return await done(db.delete(key, if_revision=revision))
            case "delete_prefix":
                return await done(db.delete_prefix(key))
            case "delete_batches":
                return await done(db.delete_prefix(key, batch_size=count))
            case "count":
                return await done(db.count(key, revision=revision))
            case "usage":
                return astuple(await done(db.usage(key, revision=revision)))[1:]
            case "folders":
                folders = db.folders(key, delimiter=":", revision=revision)
                return [astuple(it) async for it in folders] if IS_ASYNC else [astuple(it) for it in folders]
            case "append":
                new = await done(
                    db.update(key, lambda old: (old or b"") + value, ttl=ttl, create="existing" not in flags)
                )
                return new and new.decode()
            case "start_node":
                from conuredb.testing import TemporaryNode

                self.node = TemporaryNode("--node-id=temporary")
                self.db = AsyncClient(self.node.url) if IS_ASYNC else self.node.client
                return self.node.url, self.node.etcd_url
            case "stop_node":
                self.node.close()
            case "increment":
                args = key, lambda old: str(int(old or 0) + 1)
                await asyncio.gather(
                    *(db.update(*args) if IS_ASYNC else asyncio.to_thread(db.update, *args) for _ in range(count))
                )
            case "txn":
                compare = self.held.guard if revision is None else txn.revision(key, "=", revision)
                result = await done(
                    db.txn(
                        [compare],
                        [txn.put(key, value, ttl=ttl), txn.delete_prefix(key + b"/"), txn.scan(key)],
                        [txn.get(key)],
                    )
                )
                return result.succeeded, result.results[-1].items
            case "add" | "order":
                try:
                    if op == "add":
                        return str(await done(db.add(key, int(value), min=0, ttl=ttl)))
                    adds = [txn.add(it, int(value), min=0) for it in (key, flags["to"])]
                    return [str(it.value) for it in (await done(db.txn(then=adds))).results]
                except OutOfBounds as error:
                    return f"{error.key.decode()} is {error.current}"
            case "buy":

                async def buy():
                    with contextlib.suppress(OutOfBounds):
                        return await done(db.add(key, -1, min=0))

                return await concurrently(count, buy)
            case "touch":
                return await done(db.touch(key, ttl))
            case "copy" | "rename":
                return str(await done(getattr(db, op)(key, if_revision=revision, **flags)))
            case "mirror":
                self.mirror, self.totals = await done(db.mirror(key, max_bytes=count)), set()
                self.first = self.mirror.snapshot()
                if IS_ASYNC:
                    self.auditor = asyncio.create_task(self.audit_all())
                else:
                    threading.Thread(target=run_blocking, args=[self.audit_all()], daemon=True).start()
            case "mirrored":
                await done(self.mirror.wait_for(revision or 0))
                return {
                    "current": self.mirror.is_current,
                    "items": list(self.mirror.snapshot().values()),
                    "changed": len(self.mirror.snapshot().changed_since(self.first)),
                    "totals": list(self.totals.copy()),
                }
            case "scan":
                self.items = db.scan(key, page_size=3, revision=revision, **flags)
            case "watch":
                self.items = db.watch(
                    prefix=key, from_revision=revision, **({"previous": True} if "previous" in flags else {})
                )
            case "history" | "observe":
                self.items = getattr(db, op)(key)
            case "take":
                items = [await done((anext if IS_ASYNC else next)(self.items, ...)) for _ in range(count)]
                return [it for it in items if it is not ...]
            case "lease":
                return (await self.hold(db.lease(ttl))).id
            case "lock":
                with contextlib.suppress(TimeoutError):
                    return str((await self.hold(db.lock(key, ttl=ttl, timeout=wait))).fencing_token)
            case "campaign":
                return str((await self.hold(db.campaign(key, value, ttl=ttl))).fencing_token)
            case "proclaim":
                await done(self.held.proclaim(value))
            case "wait_lost":
                await done(self.held.wait_lost())
            case "release" if "canceled" in flags and IS_ASYNC:
                task = asyncio.create_task(self.stack.aclose())
                await asyncio.sleep(0)
                task.cancel()
            case "release" if "canceled" in flags:
                self.held.__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)
            case "release":
                await self.stack.aclose()
                await done(self.held.release())
            case "try_lock":
                lock = await done(db.try_lock(key, ttl=ttl))
                return lock and str((await self.hold(lock)).fencing_token)
            case "outlast":
                async with contextlib.AsyncExitStack() as stack:
                    await done((await enter(stack, db.lock(key, ttl=ttl))).wait_lost())
            case "contend":
                inside = []

                async def hold():
                    async with contextlib.AsyncExitStack() as stack:
                        inside.append(await enter(stack, db.lock(key, ttl=ttl)))
                        stack.callback(inside.pop)
                        await done(db.put(key, value))
                        return len(inside)

                return max(await concurrently(count, hold))
            case "burst":

                async def fails():
                    with contextlib.suppress(Error):
                        return not await done(db.put(key, value))
                    return True

                return sum(await concurrently(count, fails))
            case "position":
                return str(self.items.position)
            case "close_watch":
                asyncio.get_running_loop().call_later(0.1, self.items.close)
                return await (anext(self.items, None) if IS_ASYNC else asyncio.to_thread(next, self.items, None))
            case "time_puts":
                started = time.perf_counter()
                for _ in range(count):
                    await done(
                        self.bare.put(f"{self.server}/kv?key=k", content=value) if flags["bare"] else db.put("k", value)
                    )
                return time.perf_counter() - started
            case _:
                raise ValueError(op)


async def main():
    driver = Driver(**json.loads(input()))
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            response = {"result": await driver.execute(**json.loads(line))}
        except Error as error:
            response = {
                "error": error.code,
                "applied": error.applied,
                "message": str(error),
                "type": type(error).__name__,
            }
        print(json.dumps(response, default=encode), flush=True)


asyncio.run(main())
