"""The methods of the client for asyncio."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Literal, overload

from .. import _calls
from .._arguments import DEFAULT_SERVER
from .._clock import Duration
from .._cluster import UNBOUNDED, Cluster
from .._lease import LEAVE_TIMEOUT, Election, election_prefix, lock_prefix, read_queue
from .._mirror import DEFAULT_MAX_BYTES, Replica
from .._model import Data, Event, Item, Page, Ttl, Usage
from .._watch import Cursor
from ..txn import Compare, Op, Result
from .lease import AsyncLease, AsyncLock, Holding
from .mirror import AsyncMirror
from .transport import Transport
from .watch import AsyncWatch, observe


class AsyncClient:
    """Like `Client`, for the tasks of any event loop. A write whose task is canceled may still be applied."""

    def __init__(
        self,
        servers: str | Sequence[str] = DEFAULT_SERVER,
        *,
        user: str | None = None,
        password: str = "",
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: Duration = 15,
    ) -> None:
        self._transport = Transport(Cluster(servers, user, password, token, tls, timeout))

    async def get(
        self, key: Data, *, revision: int | None = None, stale: bool = False, max_stale: Duration | None = None
    ) -> Item | None:
        """Returns the key, or None if it does not exist. A stale read needs no leader."""
        return await self._transport.run(_calls.get(key, _calls.reading(revision, stale, max_stale)))

    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        revision: int | None = None,
        stale: bool = False,
        max_stale: Duration | None = None,
    ) -> list[Item | None]:
        """Returns the keys in the given order, all as of one revision, with None for each that does not exist."""
        if not (names := _calls.key_list(keys)):
            return []
        scope, options = UNBOUNDED.within(self._transport.cluster.timeout), _calls.reading(revision, stale, max_stale)
        options = await self._transport.run(_calls.common_revision(names[0], options), scope)
        items: list[Item | None] = []
        while batch := names[len(items) : len(items) + _calls.CONCURRENT_GETS]:
            items += await asyncio.gather(*(self._transport.run(_calls.get(key, options), scope) for key in batch))
        return items

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Ttl = None,
        lease: str | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Stores a value, and returns the revision. Without `lease` or `ttl` (or `"keep"`), the key is permanent."""
        return await self._transport.run(_calls.put(key, value, ttl, lease, if_revision, if_absent))

    async def put_json(
        self,
        key: Data,
        value: object,
        *,
        ttl: Ttl = None,
        lease: str | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Stores a value as JSON."""
        text = _calls.to_json(value)
        return await self.put(key, text, ttl=ttl, lease=lease, if_revision=if_revision, if_absent=if_absent)

    async def delete(self, key: Data, *, if_revision: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return await self._transport.run(_calls.delete(key, if_revision))

    async def delete_prefix(self, prefix: Data, *, batch_size: int | None = None) -> int:
        """Deletes the keys with a prefix in one write, and returns their number.

        With `batch_size`, each write deletes only that many keys. That is not atomic, but lets other requests run.
        """
        deletion = _calls.Deletion(prefix, batch_size)
        while deletion.has_more:
            await self._transport.run(deletion.batch())
        return deletion.deleted

    async def add(
        self, key: Data, delta: int = 1, *, min: int | None = None, max: int | None = None, ttl: Duration | None = None
    ) -> int:
        """Adds to a counter atomically and returns the sum, or raises `OutOfBounds`. `ttl` applies to a new key."""
        return await self._transport.run(_calls.add(key, delta, min, max, ttl))

    async def touch(self, key: Data, ttl: Duration) -> Item | None:
        """Gives a key a new TTL and returns it, or None if it does not exist."""
        return await self._transport.run(_calls.touch(key, ttl))

    async def copy(self, key: Data, to: Data, *, overwrite: bool = False, if_revision: int | None = None) -> int:
        """Copies a value and its expiry, and returns the revision. Without `overwrite`, `to` must not exist."""
        return await self._transport.run(_calls.copy(key, if_revision, copy_to=to, overwrite=overwrite))

    async def rename(self, key: Data, to: Data, *, overwrite: bool = False, if_revision: int | None = None) -> int:
        """Like `copy`, and deletes `key` in the same revision."""
        return await self._transport.run(_calls.copy(key, if_revision, rename_to=to, overwrite=overwrite))

    @overload
    async def update(
        self, key: Data, change: Callable[[bytes | None], Data], *, ttl: Duration | None = None
    ) -> bytes: ...

    @overload
    async def update(self, key: Data, change: Callable[[bytes], Data], *, create: Literal[False]) -> bytes | None: ...

    @overload
    async def update(
        self, key: Data, change: Callable[[bytes | None], Data], *, ttl: Duration | None = None, create: bool
    ) -> bytes | None: ...

    async def update(
        self, key: Data, change: Callable[[Any], Data], *, ttl: Duration | None = None, create: bool = True
    ) -> bytes | None:
        """Replaces a value with `change(old)` atomically, keeps its expiry, and returns the new value.

        `old` is bytes, or None for a missing key, which is then created with `ttl`. With `create=False`, a missing key
        stays missing, and the result is None. `change` is called again if the value changes meanwhile.
        """
        update = _calls.Update(key, ttl, self._transport.cluster.timeout)
        while True:
            if not await self._transport.run(update.read(), update.scope) and not create:
                return None
            update.apply(change)
            if (pause := await self._transport.run(update.write(), update.scope)) is None:
                return update.value
            await asyncio.sleep(pause)

    async def txn(
        self, compare: Iterable[Compare] = (), then: Iterable[Op] = (), otherwise: Iterable[Op] = ()
    ) -> Result:
        """Runs `then` if all comparisons hold, and `otherwise` if not, as one atomic write."""
        return await self._transport.run(_calls.txn(compare, then, otherwise))

    async def revision(self, prefix: Data = "") -> int:
        """Returns the revision of the store. `prefix` is any that the user may read."""
        return await self._transport.run(_calls.revision(prefix))

    async def scan(
        self,
        prefix: Data = "",
        *,
        start: Data | None = None,
        end: Data | None = None,
        contains: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int | None = None,
        page_size: int = 1000,
        revision: int | None = None,
        stale: bool = False,
        max_stale: Duration | None = None,
    ) -> AsyncGenerator[Item]:
        """Yields keys in order, all as of one revision, and at most `limit` of them.

        `end` is exclusive, and `contains` is a part of the key.
        """
        selection = {
            "prefix": prefix,
            "start": start,
            "end": end,
            "contains": contains,
            "reverse": reverse,
            "keys_only": keys_only,
        }
        pages = _calls.Scan(selection, page_size, _calls.reading(revision, stale, max_stale), limit)
        while pages.has_more:
            for item in await self._transport.run(pages.page()):
                yield item

    async def page(
        self,
        prefix: Data = "",
        *,
        limit: int = 100,
        token: str | None = None,
        contains: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        revision: int | None = None,
        stale: bool = False,
        max_stale: Duration | None = None,
    ) -> Page:
        """Returns the first `limit` keys, or with the `next` of a page as `token`, those that follow that page.

        A token fits in a URL and does not expire. Each page shows the keys as they are when it is read.
        """
        selection = {"prefix": prefix, "contains": contains, "reverse": reverse, "keys_only": keys_only}
        options = _calls.reading(revision, stale, max_stale)
        return await self._transport.run(_calls.page(selection, limit, token, options))

    async def count(
        self, prefix: Data = "", *, revision: int | None = None, stale: bool = False, max_stale: Duration | None = None
    ) -> int:
        """Returns the number of keys with a prefix, without reading them."""
        usage = await self.usage(prefix, revision=revision, stale=stale, max_stale=max_stale)
        return usage.count

    async def usage(
        self, prefix: Data = "", *, revision: int | None = None, stale: bool = False, max_stale: Duration | None = None
    ) -> Usage:
        """Returns the number and the size of the keys with a prefix."""
        return await self._transport.run(_calls.usage(prefix, _calls.reading(revision, stale, max_stale)))

    async def folders(
        self,
        prefix: Data = "",
        *,
        delimiter: Data = "/",
        revision: int | None = None,
        stale: bool = False,
        max_stale: Duration | None = None,
    ) -> AsyncGenerator[Usage]:
        """Yields the usage of each folder in order. A folder ends with the first `delimiter` after the prefix."""
        pages = _calls.Folders(prefix, delimiter, _calls.reading(revision, stale, max_stale))
        while pages.has_more:
            for folder in await self._transport.run(pages.page()):
                yield folder

    async def history(self, key: Data) -> AsyncGenerator[Event]:
        """Yields the retained versions of a key, newest first."""
        pages = _calls.History(key)
        while pages.has_more:
            for item in await self._transport.run(pages.page()):
                yield item

    def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        from_revision: int | None = None,
        previous: bool = False,
    ) -> AsyncWatch:
        """Yields each change of a key or prefix once, from `from_revision` or from the time at which it opens.

        This client's writes wait for that, and so does `async with`.
        """
        return AsyncWatch(self._transport, Cursor(key, prefix, from_revision, previous))

    def mirror(self, prefix: Data, *, max_bytes: int = DEFAULT_MAX_BYTES) -> AsyncMirror:
        """Returns a live copy of the keys with a prefix. `async with` or `await` loads it."""
        return AsyncMirror(self._transport, Replica(prefix, max_bytes))

    def lease(self, ttl: Duration = 10) -> Holding[AsyncLease]:
        """Keeps a new lease alive for the duration of an `async with` block."""

        async def grant() -> AsyncLease:
            lease = AsyncLease(self._transport, ttl)
            await self._transport.run(lease._grant())
            lease._start_renewing()
            return lease

        return Holding(grant)

    def lock(self, name: Data, *, ttl: Duration = 10, timeout: Duration | None = None) -> Holding[AsyncLock]:
        """Holds a lock for the duration of an `async with` block. Raises `TimeoutError` after waiting for `timeout`."""
        return Holding(lambda: AsyncLock(self._transport, ttl)._acquire(lock_prefix(name), b"", timeout))

    async def try_lock(self, name: Data, *, ttl: Duration = 10) -> AsyncLock | None:
        """Acquires a lock if it is free. An `async with` block on the result releases it."""
        with suppress(TimeoutError):
            return await AsyncLock(self._transport, ttl)._acquire(lock_prefix(name), b"", 0)
        return None

    def campaign(
        self, name: Data, value: Data, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> Holding[AsyncLock]:
        """Like `lock`, for the leadership of an election. Observers see `value`."""
        return Holding(lambda: AsyncLock(self._transport, ttl)._acquire(election_prefix(name), value, timeout))

    async def leader(self, name: Data) -> Item | None:
        """Returns the key of an election's leader. Its `create_revision` is the fencing token."""
        queue, _ = await self._transport.run(read_queue(election_prefix(name)))
        return queue[0] if queue else None

    def observe(self, name: Data) -> AsyncGenerator[Item | None]:
        """Yields the current leader or None, and again after each change. A brief leadership may be skipped."""
        return observe(self._transport, Election(name))

    async def close(self) -> None:
        """Finishes releases and closes the connections. Calls and watches fail, and other leases expire."""
        await self._transport.close(self._transport.cluster.timeout)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, error_class: object = None, *_: object) -> None:
        await (self._transport.close(LEAVE_TIMEOUT) if error_class else self.close())
