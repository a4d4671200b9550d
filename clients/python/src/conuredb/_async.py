"""The client for asyncio."""

import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress

from ._errors import HistoryTrimmed
from ._io import Asyncio, Blocking
from ._keys import Keys
from ._lease import AsyncLease, AsyncLock, read_queue
from ._model import Data, Item, to_bytes
from ._transport import Transport

DEFAULT_SERVER = "http://127.0.0.1:8081"


class AsyncClient(Keys):
    """Like `Client`, for the tasks of one event loop. A write whose task is canceled may still be applied."""

    _io_class: type[Asyncio | Blocking] = Asyncio

    def __init__(
        self,
        servers: str | Sequence[str] = DEFAULT_SERVER,
        *,
        user: str | None = None,
        password: str = "",
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 15,
    ) -> None:
        self._transport = Transport(self._io_class, servers, user, password, token, tls, timeout)

    @asynccontextmanager
    async def lease(self, ttl: float = 10) -> AsyncIterator[AsyncLease]:
        """Keeps a new lease alive for the duration of an `async with` block."""
        lease = AsyncLease(self, ttl)
        await lease._start()
        async with _released(lease):
            yield lease

    def lock(
        self, name: Data, *, ttl: float = 10, timeout: float | None = None
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Holds a lock for the duration of an `async with` block. Raises `TimeoutError` after waiting for `timeout`."""
        return self._hold(lock_prefix(name), b"", ttl, timeout)

    def campaign(
        self, name: Data, value: Data, *, ttl: float = 10, timeout: float | None = None
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Like `lock`, for the leadership of an election. Observers see `value`."""
        return self._hold(election_prefix(name), value, ttl, timeout)

    async def leader(self, name: Data) -> Item | None:
        """Returns the key of an election's leader. Its `create_revision` is the fencing token."""
        queue, _ = await read_queue(self, election_prefix(name))
        return queue[0] if queue else None

    async def observe(self, name: Data) -> AsyncGenerator[Item | None, None]:
        """Yields the current leader or None, and again after each change. A brief leadership may be skipped."""
        prefix, last = election_prefix(name), None
        while True:
            queue, revision = await read_queue(self, prefix)
            if queue[:1] != last:
                last = queue[:1]
                yield queue[0] if queue else None
            with suppress(HistoryTrimmed):
                async with aclosing(self.watch(prefix=prefix, from_revision=revision + 1)) as events:
                    await anext(events)

    async def close(self) -> None:
        """Closes the connections. Watches fail, and leases that were not released expire."""
        await self._transport.close()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @asynccontextmanager
    async def _hold(self, prefix: bytes, value: Data, ttl: float, timeout: float | None) -> AsyncIterator[AsyncLock]:
        lock = AsyncLock(self, ttl)
        await lock._acquire(prefix, value, timeout)
        async with _released(lock):
            yield lock


def lock_prefix(name: Data) -> bytes:
    return b"lock/%b/" % to_bytes(name)


def election_prefix(name: Data) -> bytes:
    return b"election/%b/" % to_bytes(name)


@asynccontextmanager
async def _released(lease: AsyncLease) -> AsyncIterator[None]:
    has_failed = True
    try:
        yield
        has_failed = False
    finally:
        await lease._exit(has_failed)
