"""Leases that renew themselves, and the queue of locks and elections (docs/RECIPES.md)."""

import math
import re
import time
from contextlib import aclosing, suppress

from . import txn
from ._errors import Error, HistoryTrimmed, LeaseLost
from ._keys import Keys
from ._model import Data, Item, duration, target
from ._transport import Call, backoff
from ._watch import follow

# The holder gives up early, to allow for clock drift and for the time that it needs to stop.
_TRUSTED_SHARE = 0.9
_LEASE_ID = re.compile(rb"-?[0-9a-fA-F]{1,16}")


class AsyncLease:
    """A lease that is renewed in the background until it is released or lost."""

    id: str

    def __init__(self, keys: Keys, ttl: float) -> None:
        self._keys, self._transport, self._ttl = keys, keys._transport, ttl
        self._ended = self._transport.io.Flag()
        self._is_released = False
        # When the last successful renewal was sent. The server starts counting later.
        self._renewed = time.monotonic()

    @property
    def held(self) -> bool:
        """Whether the lease is certainly alive, unless someone has revoked it since its last renewal."""
        if time.monotonic() >= self._deadline:
            self._ended.set()
        return not self._ended.is_set()

    async def wait_lost(self, timeout: float = math.inf) -> bool:
        """Waits until the lease is released or may be lost. Returns False if `timeout` passes first."""
        end = time.monotonic() + timeout
        while self.held and time.monotonic() < end:
            await self._ended.wait_for(min(end, self._deadline) - time.monotonic())
        return not self.held

    async def release(self) -> None:
        """Revokes the lease, which deletes its keys. Raises `LeaseLost` if it may have ended earlier."""
        if self._is_released:
            return
        was_held, self._is_released = self.held, True
        self._ended.set()
        try:
            await self._transport.write(Call("DELETE", f"/leases/{self.id}"))
        except Error:
            if was_held:
                raise
        if not was_held:
            raise self._lost()

    async def _exit(self, has_failed: bool) -> None:
        """Releases the lease without hiding an exception that is on its way."""
        with suppress(*([Error] if has_failed else [])):
            await self.release()

    @property
    def _deadline(self) -> float:
        return self._renewed + _TRUSTED_SHARE * self._ttl

    def _lost(self) -> LeaseLost:
        return LeaseLost(f"lease {self.id} has ended, or could not be renewed in time", "lease_lost")

    async def _start(self) -> None:
        self.id = (await self._transport.write(Call("POST", target("/leases", ttl=duration(self._ttl))))).json()["id"]
        # A failover may have used up the time.
        if (now := time.monotonic()) - self._renewed > self._ttl / 3:
            await self._renew(None)
            self._renewed = now
        self._transport.io.spawn(self._keep_alive())

    async def _renew(self, deadline: float | None) -> None:
        await self._transport.send(
            Call("POST", f"/leases/{self.id}/keepalive", idle_timeout=min(7, self._ttl / 4)), deadline
        )

    async def _keep_alive(self) -> None:
        try:
            while not await self.wait_lost(max(self._renewed + self._ttl / 3 - time.monotonic(), backoff(1))):
                sent = time.monotonic()
                try:
                    await self._renew(self._deadline)
                    self._renewed = sent
                except Error as error:
                    if error.code in ("lease_not_found", "key_not_found", "closed"):
                        return
        finally:
            self._ended.set()


class AsyncLock(AsyncLease):
    """A lock or a leadership. Its `fencing_token` is greater than those of all earlier holders."""

    key: bytes
    fencing_token: int = 0

    @property
    def guard(self) -> txn.Compare:
        """A comparison that holds only as long as the lock does."""
        return txn.create_revision(self.key, "=", self.fencing_token)

    async def proclaim(self, value: Data) -> None:
        """Replaces the value that the observers of an election see."""
        if not (await self._keys.txn([self.guard], [txn.put(self.key, value, lease=self.id)])).succeeded:
            raise self._lost()

    async def _renew(self, deadline: float | None) -> None:
        await super()._renew(deadline)
        # Deleting the key also passes the lock on.
        if self.fencing_token:
            await self._transport.send(Call("GET", target("/kv", key=self.key)), deadline)

    async def _acquire(self, prefix: bytes, value: Data, timeout: float | None) -> None:
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        await self._start()
        try:
            self.key = prefix + self.id.encode()
            self.fencing_token = await self._keys.put(self.key, value, lease=self.id, if_absent=True)
            while True:
                queue, revision = await read_queue(self._keys, prefix)
                keys = [it.key for it in queue]
                if self.key not in keys or not self.held:
                    raise self._lost()
                if keys[0] == self.key:
                    return
                with suppress(HistoryTrimmed):
                    await self._wait_for_change(keys[keys.index(self.key) - 1], revision, deadline)
        except BaseException:
            await self._exit(True)
            raise

    async def _wait_for_change(self, key: bytes, revision: int, deadline: float) -> None:
        # A blocking read cannot be interrupted, so the watch is reopened at intervals to check the time and the lease.
        while self.held:
            if (time_left := deadline - time.monotonic()) <= 0:
                raise TimeoutError("timed out waiting for the lock")
            interval = max(0.5, min(time_left, self._ttl / 2))
            async with aclosing(
                follow(self._transport, target("/watch", key=key, from_revision=revision + 1), interval)
            ) as events:
                if await anext(events) or await anext(events):
                    return


async def read_queue(keys: Keys, prefix: bytes) -> tuple[list[Item], int]:
    """Returns the holder and the waiters in order, and a revision after which a watch misses no change of them."""
    revision = await keys.revision(prefix)
    queue = [it async for it in keys.scan(prefix) if _LEASE_ID.fullmatch(it.key, len(prefix))]
    return sorted(queue, key=lambda it: it.create_revision), revision
