"""Watches and observers for asyncio."""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

import httpx

from .._cluster import UNBOUNDED, Scope
from .._errors import HistoryTrimmed
from .._lease import Election
from .._model import Event, Item
from .._watch import RESUMABLE, Cursor
from .transport import Transport

Steps = AsyncGenerator[None]


class _Pump:
    """Advances a generator on request. It runs in a task of its own, which the cancellation of a wait does not end."""

    def __init__(self, transport: Transport, fill: Callable[[], Steps]) -> None:
        self._transport, self._fill = transport, fill
        self.task: asyncio.Task[None] | None = None
        self._step: asyncio.Future[None] | None = None
        self._error: Exception | None = None

    def step(self) -> asyncio.Future[None]:
        """Returns a future that completes after the next step, or when the task ends."""
        if self._error:
            raise self._error
        loop = asyncio.get_running_loop()
        if not self.task or self.task.done() or self.task.get_loop() is not loop:
            self.stop()
            self._requests: asyncio.Queue[asyncio.Future[None]] = asyncio.Queue()
            self.task, self._step = self._transport.spawn(self._run(self._requests)), None
        if not self._step or self._step.done():
            task, step = self.task, loop.create_future()
            task.add_done_callback(step.cancel)
            step.add_done_callback(lambda _: task.remove_done_callback(step.cancel))
            self._requests.put_nowait(step)
            self._step = step
        return self._step

    def stop(self) -> None:
        # This fails if the loop is closed.
        with suppress(RuntimeError):
            if self.task and not self.task.done():
                self.task.get_loop().call_soon_threadsafe(self.task.cancel)

    async def _run(self, requests: asyncio.Queue[asyncio.Future[None]]) -> None:
        try:
            async with aclosing(self._fill()) as steps:
                while True:
                    step = await requests.get()
                    await anext(steps)
                    step.set_result(None)
        except Exception as error:
            self._error = error


class Feed[T](AsyncGenerator[T]):
    """A generator that any task may close, and that neither a canceled wait nor an error exhausts."""

    def __init__(self, transport: Transport, ready: deque[T], fill: Callable[[], Steps]) -> None:
        self._ready, self._pump, self._is_closed = ready, _Pump(transport, fill), False

    async def asend(self, value: None, /) -> T:
        while not self._is_closed:
            if self._ready:
                return self._ready.popleft()
            await asyncio.wait([self._pump.step()])
        raise StopAsyncIteration

    async def athrow(self, error: Any, value: Any = None, traceback: Any = None, /) -> T:
        await self.aclose()
        raise value if isinstance(value, BaseException) else error

    def close(self) -> None:
        """Ends the iteration, also in another task or thread."""
        if not self._is_closed:
            self._is_closed = True
            self._pump.stop()

    async def aclose(self) -> None:
        """Like `close`, and waits until the connection is closed."""
        self.close()
        if (task := self._pump.task) and task.get_loop() is asyncio.get_running_loop():
            await asyncio.wait([task])

    def __del__(self) -> None:
        self.close()


class AsyncWatch(Feed[Event]):
    """The changes of a key or prefix. `async with` waits until it is open. It ends only if it is closed."""

    def __init__(self, transport: Transport, cursor: Cursor) -> None:
        super().__init__(transport, cursor.events, partial(follow, transport, cursor, UNBOUNDED))
        self._transport, self._cursor = transport, cursor
        try:
            self._open()
        except RuntimeError:  # No event loop is running.
            transport.unopened.append(weakref.WeakMethod(self._open))

    def _open(self) -> None:
        if self._cursor.position is None and not (self._is_closed or self._pump.task):
            self._transport.delay_writes(self._pump.step())

    @property
    def position(self) -> int | None:
        """The first revision that has not been fully delivered. A new watch resumes with it as `from_revision`."""
        return self._cursor.position

    async def __aenter__(self) -> AsyncWatch:
        while not (self._cursor.has_begun or self._is_closed):
            await asyncio.wait([self._pump.step()])
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


def observe(transport: Transport, election: Election) -> Feed[Item | None]:
    async def fill() -> Steps:
        while True:
            cursor = await transport.run(election.read())
            yield
            await wait_for_change(transport, cursor, UNBOUNDED)

    return Feed(transport, election.leaders, fill)


async def wait_for_change(transport: Transport, cursor: Cursor, scope: Scope) -> None:
    """Waits until the keys have changed, or may have."""
    with suppress(HistoryTrimmed):
        async with aclosing(follow(transport, cursor, scope)) as steps:
            while not cursor.events:
                await anext(steps)


async def follow(transport: Transport, cursor: Cursor, scope: Scope) -> Steps:
    opening = scope.within(transport.cluster.timeout)
    while True:
        exchange = await transport.send(cursor.call(), opening)
        cursor.connected(exchange)
        chunks, read = exchange.response.aiter_bytes(), None
        try:
            while True:
                read = transport.spawn(_next_chunk(chunks))
                if not (
                    chunk := await transport.wait(read, scope if cursor.is_live else opening, exchange.server, True)
                ):
                    break
                cursor.feed(chunk)
                yield
        except RESUMABLE:
            pass
        finally:
            await asyncio.shield(transport.spawn(_discard(exchange.response, read), is_cleanup=True))
        if cursor.is_live:
            yield
            opening = scope.within(max(transport.cluster.timeout, cursor.min_timeout))
        await asyncio.sleep(cursor.pause(transport.cluster, opening))


async def _next_chunk(chunks: AsyncIterator[bytes]) -> bytes:
    with suppress(httpx.HTTPError, httpx.StreamError, OSError):
        return await anext(chunks, b"")
    return b""


async def _discard(response: httpx.Response, read: asyncio.Task[bytes] | None) -> None:
    if read:
        await asyncio.wait([read])
    await response.aclose()
