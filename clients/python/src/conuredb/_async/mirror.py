"""A mirror that a task keeps current."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing, suppress
from typing import Any

from .._clock import Duration, seconds
from .._cluster import Scope
from .._mirror import Reads, Replica, Snapshot
from .transport import Transport
from .watch import follow


class AsyncMirror(Reads):
    """A local copy of the keys with a prefix. It ends with the event loop that has loaded it."""

    def __init__(self, transport: Transport, replica: Replica) -> None:
        self._transport, self._replica, self._updated = transport, replica, asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._pid = 0

    async def wait_for(self, revision: int, timeout: Duration | None = None) -> None:
        """Waits until the mirror includes a revision. Raises `Unavailable` after `timeout`, or that of the client."""
        timeout = self._transport.cluster.timeout if timeout is None else seconds(timeout)
        with suppress(TimeoutError):
            await asyncio.wait_for(self._wait(lambda: self.revision >= revision), timeout)
        if self.revision < revision:
            raise self._behind(revision)

    async def changes(self) -> AsyncGenerator[Snapshot]:
        """Yields the current state, and again after each change until `close`. A slow reader skips states."""
        replica, seen = self._live(), 0

        def has_news() -> bool:
            return replica.is_closed or replica.generation > seen

        while True:
            await self._wait(has_news)
            if replica.is_closed:
                return
            seen = replica.generation
            yield replica.snapshot()

    def close(self) -> None:
        """Ends the updates. Any task or thread may call it."""
        self._replica.is_closed = True
        # This fails if the loop is closed.
        with suppress(RuntimeError):
            if self._task:
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def __await__(self) -> Generator[Any, None, AsyncMirror]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncMirror:
        self._replica.check_open()
        if not self._task:
            self._task, self._pid = _start(self._transport, self._replica, self._updated), os.getpid()
        try:
            await self._wait(lambda: self._replica.generation > 0)
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
        if self._task:
            await asyncio.wait([self._task])

    def __del__(self) -> None:
        self.close()

    def _live(self) -> Replica:
        if not self._replica.generation:
            raise RuntimeError("the mirror is not loaded; use `async with` or `await`")
        if self._pid != os.getpid() and not self._replica.is_closed:
            raise RuntimeError("the event loop of this mirror runs in the parent process; load it after the fork")
        return self._replica

    async def _wait(self, is_reached: Callable[[], bool]) -> None:
        while not is_reached():
            self._replica.check()
            self._updated.clear()
            await self._updated.wait()


def _start(transport: Transport, replica: Replica, updated: asyncio.Event) -> asyncio.Task[None]:
    async def run() -> None:
        while not replica.is_closed:
            try:
                async with aclosing(follow(transport, replica, Scope(check=replica.check_open))) as steps:
                    async for _ in steps:
                        updated.set()
            except Exception as error:
                pause = replica.fail(error, transport.cluster)
                updated.set()
                await asyncio.sleep(pause)

    def finish(_: object) -> None:
        replica.is_closed = True
        updated.set()

    task = transport.spawn(run())
    task.add_done_callback(finish)
    return task
