"""I/O for asyncio. Each event loop has its own connections."""

import asyncio
import os
import weakref
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any, cast

import httpx

from .._calls import Plan
from .._clock import now
from .._cluster import (
    REQUEST_POOL,
    STREAM_POOL,
    UNBOUNDED,
    Attempts,
    Call,
    Cluster,
    Exchange,
    LaneName,
    Scope,
    create_lanes,
)
from .._errors import Error, Unavailable
from .._lane import Lane
from .._names import async_transport
from .._server import Server

_REQUEST_POLL_INTERVAL = 0.2
_IDLE_POLL_INTERVAL = 1.0
# The longest time for which a watch delays writes. A server may refuse watches and still accept writes.
_MAX_OPENING_WAIT = 5.0


@dataclass
class _Resources:
    lanes: dict[LaneName, Lane] = field(default_factory=create_lanes)
    idle: list[httpx.AsyncHTTPTransport] = field(default_factory=list)
    # Each with whether `close` lets it finish.
    tasks: dict[asyncio.Task[Any], bool] = field(default_factory=dict)
    # The watches that have no start position yet, and the time until which writes wait for each.
    openings: dict[asyncio.Future[None], float] = field(default_factory=dict)


class Transport:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # These open the watches that were created outside of an event loop.
        self.unopened: list[weakref.WeakMethod[Callable[[], None]]] = []
        self._loops: dict[tuple[int, asyncio.AbstractEventLoop], _Resources] = {}

    async def run[T](self, plan: Plan[T], scope: Scope = UNBOUNDED) -> T:
        """Sends the calls of `plan`, all within one timeout."""
        scope = scope.within(self.cluster.timeout)
        try:
            call = next(plan)
            while True:
                try:
                    exchange = await self.send(call, scope)
                except Error as error:
                    call = plan.throw(error)
                else:
                    call = plan.send(exchange.response)
        except StopIteration as stop:
            return cast(T, stop.value)

    async def send(self, call: Call, scope: Scope) -> Exchange:
        while self.unopened:
            if open_watch := self.unopened.pop()():
                open_watch()
        if call.is_write and (openings := self._resources.openings):
            await asyncio.wait(list(openings), timeout=min(max(openings.values()) - now(), scope.time_left))
        with self._resources.lanes[call.lane].ticket() if call.lane else nullcontext() as ticket:
            if ticket:
                await self.wait(asyncio.wrap_future(ticket), scope)
            with Attempts(self.cluster, call, scope) as attempts:
                while True:
                    if attempts.needs_login:
                        await self._log_in(attempts.token, scope)
                    exchange = attempts.begin()
                    try:
                        await self._attempt(exchange, scope)
                        return exchange
                    except Error as error:
                        pause = attempts.pause_after(error)
                    await asyncio.sleep(pause)

    async def wait[T](
        self, future: asyncio.Future[T], scope: Scope, server: Server | None = None, is_stream: bool = False
    ) -> T:
        """Waits for `future`, and cancels it if the wait ends first."""
        step = _REQUEST_POLL_INTERVAL if server and not is_stream else _IDLE_POLL_INTERVAL
        pauses = self.cluster.pauses(scope, step, server, is_stream)
        try:
            while not future.done():
                await asyncio.wait([future], timeout=next(pauses))
        finally:
            future.cancel()
        if future.cancelled():
            self.cluster.check(scope)
            # A program that shuts down may cancel all tasks but its own.
            raise Unavailable("the request was canceled", "unreachable", "unknown")
        return future.result()

    def spawn[T](self, work: Coroutine[Any, Any, T], is_cleanup: bool = False) -> asyncio.Task[T]:
        task, tasks = asyncio.create_task(work), self._resources.tasks
        tasks[task] = is_cleanup

        def forget(_: object) -> None:
            del tasks[task]
            if not task.cancelled():
                task.exception()  # Otherwise asyncio logs the error of an abandoned attempt.

        task.add_done_callback(forget)
        return task

    def delay_writes(self, opening: asyncio.Future[None]) -> None:
        openings = self._resources.openings
        openings[opening] = now() + min(_MAX_OPENING_WAIT, self.cluster.timeout / 2)
        opening.add_done_callback(lambda _: openings.pop(opening, None))

    async def close(self, timeout: float) -> None:
        """Waits up to `timeout` for releases, including those that closing causes. They continue after that."""
        resources, scope = self._resources, UNBOUNDED.within(timeout)
        try:
            await asyncio.sleep(0)  # Holders that were just canceled start their releases.
        finally:
            self.cluster.is_closed = True
            for task, is_cleanup in resources.tasks.items():
                if not is_cleanup:
                    task.cancel()
        while resources.tasks and scope.time_left > 0:
            await asyncio.wait(list(resources.tasks), timeout=scope.time_left)
            await asyncio.sleep(0)
        while resources.idle:
            await resources.idle.pop().aclose()

    @property
    def _resources(self) -> _Resources:
        loop = asyncio.get_running_loop()
        if (key := (os.getpid(), loop)) not in self._loops:
            for other in self._loops.copy():
                if other[1].is_closed():
                    self._loops.pop(other, None)
            self._loops[key] = _Resources()
        return self._loops[key]

    async def _log_in(self, rejected: str | None, scope: Scope) -> None:
        with self._resources.lanes["login"].ticket() as ticket, self.cluster.login() as call:
            if ticket:
                await self.wait(asyncio.wrap_future(ticket), scope)
            if self.cluster.token == rejected:
                exchange = await self.send(call, scope)
                self.cluster.token = exchange.response.json()["token"]

    async def _attempt(self, exchange: Exchange, scope: Scope) -> None:
        task = self.spawn(self._exchange(exchange), scope.outlives_client)
        try:
            await self.wait(task, exchange.limit(scope), exchange.server)
        except asyncio.CancelledError:
            if task.done() and not task.cancelled() and not task.exception():
                self.spawn(exchange.response.aclose(), is_cleanup=True)
            else:
                # Otherwise, calls under a short `wait_for` would never get past a server that hangs.
                self.cluster.leave(exchange.server)
            raise

    async def _exchange(self, exchange: Exchange) -> None:
        idle = [] if exchange.is_stream else self._resources.idle
        limits = STREAM_POOL if exchange.is_stream else REQUEST_POOL
        http = idle.pop() if idle else async_transport(self.cluster.tls, limits)
        with exchange:
            try:
                if exchange.needs_body(await http.handle_async_request(exchange.request)):
                    await exchange.response.aread()
            except Exception, asyncio.CancelledError:
                await http.aclose()
                raise
            idle.append(http)
            if self.cluster.is_closed:
                await http.aclose()
