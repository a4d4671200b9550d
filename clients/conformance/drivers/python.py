"""Drives `Client` or, with the argument `asyncio`, `AsyncClient`. ../driver.py describes the protocol."""

import asyncio
import contextlib
import inspect
import json
import ssl
import sys
import time
from base64 import b64decode, b64encode

import httpx
from conuredb import AsyncClient, Client, Error, Item, txn

IS_ASYNC = sys.argv[1:] == ["asyncio"]


async def done(result):
    return await result if inspect.isawaitable(result) else result


def encode(item):
    if not isinstance(item, Item):
        return b64encode(item).decode()
    return {
        "key": item.key,
        "value": item.value,
        "revision": str(item.revision),
        "kind": getattr(item, "kind", "put"),
        "lease": item.lease,
    }


class Driver:
    def __init__(self, servers, ca=None, **options):
        self.db = (AsyncClient if IS_ASYNC else Client)(
            servers, tls=ca and ssl.create_default_context(cafile=ca), **options
        )
        self.bare, self.server = (httpx.AsyncClient if IS_ASYNC else httpx.Client)(), servers[0]
        self.stack = contextlib.AsyncExitStack()

    async def hold(self, manager):
        self.held = await done((self.stack.enter_async_context if IS_ASYNC else self.stack.enter_context)(manager))
        return self.held

    async def execute(self, op, key="", value="", revision=None, ttl=None, lease=None, count=0, wait=None, **flags):
        db, key, value, revision = self.db, b64decode(key), b64decode(value), revision and int(revision)
        match op:
            case "get":
                return await done(db.get(key, revision=revision, **flags))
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
            case "increment":
                args = key, lambda old: str(int(old or 0) + 1)
                await asyncio.gather(
                    *(db.update(*args) if IS_ASYNC else asyncio.to_thread(db.update, *args) for _ in range(count))
                )
            case "txn":
                compare = self.held.guard if revision is None else txn.revision(key, "=", revision)
                result = await done(
                    db.txn(
                        [compare], [txn.put(key, value), txn.delete_prefix(key + b"/"), txn.scan(key)], [txn.get(key)]
                    )
                )
                return result.succeeded, result.results[-1].items
            case "scan":
                self.items = db.scan(key, page_size=3, revision=revision, **flags)
            case "watch":
                self.items = db.watch(prefix=key, from_revision=revision)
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
            case "release":
                await self.stack.aclose()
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
