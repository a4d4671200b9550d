"""Blocking watches and observers."""

import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from typing import Any

import httpx

from .._cluster import Exchange, Scope
from .._errors import Error, HistoryTrimmed
from .._lease import Election
from .._model import Event, Item
from .._threads import submit
from .._watch import RESUMABLE, Cursor
from .transport import Transport

Steps = Generator[None]


class _Closed(Exception):
    pass


class _Flag:
    """Needs no lock, so a signal handler may set it."""

    is_set = False

    def check(self) -> None:
        if self.is_set:
            raise _Closed


class Feed[T](Generator[T]):
    """A generator that any thread may close, and that neither an interrupt nor an error exhausts."""

    def __init__(self, ready: deque[T], fill: Callable[[Scope], Steps]) -> None:
        self._ready, self._fill = ready, fill
        self._closed, self._reading, self._pid = _Flag(), threading.Lock(), os.getpid()
        self._steps: Steps | None = None
        self._error: Error | None = None

    def send(self, value: None, /) -> T:
        while not self._closed.is_set:
            if self._ready:
                return self._ready.popleft()
            self._advance()
        raise StopIteration

    def throw(self, error: Any, value: Any = None, traceback: Any = None, /) -> T:
        self.close()
        raise value if isinstance(value, BaseException) else error

    def close(self) -> None:
        """Ends the iteration, also in another thread."""
        self._closed.is_set, steps, self._steps = True, self._steps, None
        # A reader has taken the generator, or is about to, and sees the flag.
        with suppress(ValueError):
            if steps:
                steps.close()

    def _advance(self) -> None:
        if self._error:
            raise self._error
        if not self._reading.acquire(blocking=False):
            raise ValueError("another thread is reading this watch; give each thread its own")
        steps, self._steps = self._steps, None
        try:
            if not steps or self._pid != os.getpid():
                steps, self._pid = self._fill(Scope(check=self._closed.check)), os.getpid()
            next(steps)
            self._steps = steps
        except Error as error:
            self._error = error
        except _Closed, StopIteration:
            pass
        finally:
            self._reading.release()
        if self._closed.is_set:
            self.close()


class Watch(Feed[Event]):
    """The changes of a key or prefix. It ends only if it is closed, which a `with` block does."""

    def __init__(self, transport: Transport, cursor: Cursor) -> None:
        super().__init__(cursor.events, partial(follow, transport, cursor))
        self._cursor = cursor
        while not cursor.has_begun:
            self._advance()

    @property
    def position(self) -> int | None:
        """The first revision that has not been fully delivered. A new watch resumes with it as `from_revision`."""
        return self._cursor.position

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def observe(transport: Transport, election: Election) -> Feed[Item | None]:
    def fill(scope: Scope) -> Steps:
        while True:
            cursor = transport.run(election.read(), scope)
            yield
            wait_for_change(transport, cursor, scope)

    return Feed(election.leaders, fill)


def wait_for_change(transport: Transport, cursor: Cursor, scope: Scope) -> None:
    """Waits until the keys have changed, or may have."""
    with suppress(HistoryTrimmed), closing(follow(transport, cursor, scope)) as steps:
        while not cursor.events:
            next(steps)


def follow(transport: Transport, cursor: Cursor, scope: Scope) -> Steps:
    opening = scope.within(transport.cluster.timeout)
    while True:
        exchange = transport.send(cursor.call(), opening)
        with suppress(*RESUMABLE), closing(_Stream(transport, exchange)) as stream:
            transport.cluster.check(scope)
            cursor.connected(exchange)
            while chunk := stream.read(scope if cursor.is_live else opening):
                cursor.feed(chunk)
                yield
        if cursor.is_live:
            yield
            opening = scope.within(max(transport.cluster.timeout, cursor.min_timeout))
        time.sleep(cursor.pause(transport.cluster, opening))


class _Stream:
    def __init__(self, transport: Transport, exchange: Exchange) -> None:
        self._transport, self._server, self._response = transport, exchange.server, exchange.response
        self._chunks, self._pid = self._response.iter_bytes(), os.getpid()
        self._read: Future[bytes] | None = None
        transport.streams.add(self.close)

    def read(self, scope: Scope) -> bytes:
        self._transport.cluster.check(scope)
        self._read = submit(self._next_chunk)
        chunk = self._transport.wait(self._read, scope, self._server, is_stream=True)
        self._transport.cluster.check(scope)
        return chunk

    def close(self) -> None:
        self._transport.streams.discard(self.close)
        if self._pid != os.getpid():
            return
        if not self._read or self._read.done():
            return self._response.close()
        # The read would hold the connection until the next heartbeat. httpx documents this extension.
        with suppress(OSError):
            self._response.extensions["network_stream"].get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        self._read.add_done_callback(lambda _: self._response.close())

    def _next_chunk(self) -> bytes:
        with suppress(httpx.HTTPError, httpx.StreamError, OSError):
            return next(self._chunks, b"")
        return b""
