"""The two ways to wait.

The client is written once, as coroutines. On `Blocking` they never suspend, so `run` completes them in one step,
without an event loop.
"""

import asyncio
import contextlib
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, TypeVar, cast

import httpx

from ._model import Document

T = TypeVar("T")
Trace = Callable[[str, Document], None]

# Watches hold their connections, so a limit on the pool could starve keep-alives. `Transport` limits requests instead.
MAX_REQUESTS = 32
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=None, keepalive_expiry=30)


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    raise AssertionError("a blocking coroutine was suspended")


class Blocking:
    class Semaphore(threading.Semaphore):
        async def __aenter__(self) -> None:
            self.acquire()

        async def __aexit__(self, *_: object) -> None:
            self.release()

    class Flag(threading.Event):
        async def wait_for(self, seconds: float) -> None:
            self.wait(seconds)

    def __init__(self, tls: ssl.SSLContext | bool) -> None:
        self._http = httpx.HTTPTransport(verify=tls, limits=_LIMITS)

    async def send(self, request: httpx.Request, trace: Trace) -> httpx.Response:
        request.extensions["trace"] = trace
        return self._http.handle_request(request)

    async def read(self, response: httpx.Response) -> None:
        response.read()

    async def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        for chunk in response.iter_bytes():
            yield chunk

    async def discard(self, response: httpx.Response) -> None:
        response.close()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        threading.Thread(target=run, args=[coroutine], name="conuredb-lease", daemon=True).start()

    async def close(self) -> None:
        self._http.close()


class Asyncio:
    Semaphore = asyncio.Semaphore

    class Flag(asyncio.Event):
        async def wait_for(self, seconds: float) -> None:
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.wait(), seconds)

    def __init__(self, tls: ssl.SSLContext | bool) -> None:
        self._http = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)
        self._tasks: set[asyncio.Task[None]] = set()

    async def send(self, request: httpx.Request, trace: Trace) -> httpx.Response:
        async def async_trace(event: str, info: Document) -> None:
            trace(event, info)

        request.extensions["trace"] = async_trace
        return await self._http.handle_async_request(request)

    async def read(self, response: httpx.Response) -> None:
        await response.aread()

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return response.aiter_bytes()

    async def discard(self, response: httpx.Response) -> None:
        await response.aclose()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._http.aclose()
