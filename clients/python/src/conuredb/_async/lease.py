"""Leases and locks that a task renews."""

import asyncio
import functools
import math
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from .._clock import Duration, seconds
from .._cluster import RELEASE, UNBOUNDED
from .._errors import Error
from .._lease import LEAVE_TIMEOUT, LeaseState, LockState, Wait
from .._model import Data
from .transport import Transport
from .watch import wait_for_change


class AsyncLease(LeaseState):
    """A lease that is renewed until it is released or lost. A release continues if its caller is canceled."""

    def __init__(self, transport: Transport, ttl: Duration) -> None:
        super().__init__(ttl)
        self._transport, self._ended = transport, asyncio.Event()
        self._revocation: asyncio.Task[Error | None] | None = None

    async def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until the lease is released or may be lost. Returns False if `timeout` passes first."""
        scope = UNBOUNDED.within(seconds(timeout))
        while self.held and scope.time_left > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._ended.wait(), min(scope.time_left, self._validity.time_left))
        return not self.held

    async def release(self) -> None:
        """Revokes the lease, which deletes its keys. Raises `LeaseLost` if it may have ended earlier.

        After any other error, the call can be repeated.
        """
        if self._is_inherited:
            raise self._lost()
        revocation = self._start_release()
        await asyncio.wait([revocation], timeout=None if self._was_held else LEAVE_TIMEOUT)
        if not self._was_held:
            raise self._lost()
        if error := revocation.result():
            raise error

    async def _exit(self, error: BaseException | None) -> None:
        """Releases the lease without hiding an exception that is on its way, or delaying a cancellation."""
        if self._is_inherited:
            return
        if error is None:
            return await self.release()
        timeout = None if self.held and isinstance(error, Exception | SystemExit) else LEAVE_TIMEOUT
        await asyncio.wait([self._start_release()], timeout=timeout)

    async def _keep_alive(self) -> None:
        try:
            while not await self.wait_lost(self._renewal_pause):
                with suppress(Error):
                    await self._transport.run(self._renew(), self._validity)
        finally:
            self._has_ended = True
            self._ended.set()

    def _start_renewing(self) -> None:
        self._transport.spawn(self._keep_alive())

    def _start_release(self) -> asyncio.Task[Error | None]:
        self._stop_holding()
        self._ended.set()
        if not self._revocation or self._revocation.done():
            self._revocation = self._transport.spawn(self._transport.run(self._revoke(), RELEASE), is_cleanup=True)
        return self._revocation


class AsyncLock(AsyncLease, LockState):
    """One acquisition of a lock or a leadership. Its `fencing_token` is greater than those of all earlier holders."""

    async def __aenter__(self) -> AsyncLock:
        self._enter()
        return self

    async def __aexit__(self, _class: object, error: BaseException | None, _traceback: object, /) -> None:
        await self._exit(error)

    async def proclaim(self, value: Data) -> None:
        """Replaces the value that the observers of an election see."""
        await self._transport.run(self._proclaim(value))

    async def _acquire(self, prefix: bytes, value: Data, timeout: Duration | None) -> AsyncLock:
        wait = Wait(timeout, self._transport.cluster.timeout)
        with wait.limiting():
            await self._transport.run(wait.begin(self, prefix), wait.requests)
            try:
                self._start_renewing()
                while predecessor := await self._transport.run(self._queue_up(prefix, value), wait.requests):
                    with wait.watching(self) as scope:
                        await wait_for_change(self._transport, predecessor, scope)
            except BaseException:
                await asyncio.wait([self._start_release()], timeout=LEAVE_TIMEOUT)
                raise
        return self


class Holding[L: AsyncLease]:
    """Holds a lease or a lock for one `async with` block at a time, or for each call of a decorated function."""

    def __init__(self, acquire: Callable[[], Awaitable[L]]) -> None:
        self._acquire, self._entry = acquire, threading.Lock()

    async def __aenter__(self) -> L:
        if not self._entry.acquire(blocking=False):
            raise RuntimeError("this object is in use; call `lock` or `lease` for each `async with` block")
        try:
            self._held = await self._acquire()
            if isinstance(self._held, AsyncLock):
                self._held._entry.acquire()
        except BaseException:
            self._entry.release()
            raise
        return self._held

    async def __aexit__(self, _class: object, error: BaseException | None, _traceback: object, /) -> None:
        held = self._held
        self._entry.release()
        await held._exit(error)

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        @functools.wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            async with Holding(self._acquire):
                return await function(*args, **kwargs)

        return holding
