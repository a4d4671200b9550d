"""Blocking I/O. It runs on another thread, which the caller can abandon at its deadline or if the server is silent."""

import os
import time
from collections.abc import Callable
from concurrent import futures
from contextlib import nullcontext
from typing import cast

import httpx

from .._calls import Plan
from .._cluster import REQUEST_POOL, STREAM_POOL, UNBOUNDED, Attempts, Call, Cluster, Exchange, Scope
from .._errors import Error
from .._names import transport
from .._server import Server
from .._threads import submit
from . import sockets

_POLL_INTERVAL = 0.2


class Transport:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # The functions that end the connections of watches.
        self.streams: set[Callable[[], None]] = set()
        self._idle: dict[int, list[httpx.HTTPTransport]] = {}

    def run[T](self, plan: Plan[T], scope: Scope = UNBOUNDED) -> T:
        """Sends the calls of `plan`, all within one timeout."""
        scope = scope.within(self.cluster.timeout)
        try:
            call = next(plan)
            while True:
                try:
                    exchange = self.send(call, scope)
                except Error as error:
                    call = plan.throw(error)
                else:
                    call = plan.send(exchange.response)
        except StopIteration as stop:
            return cast(T, stop.value)

    def send(self, call: Call, scope: Scope) -> Exchange:
        with self.cluster.process.lanes[call.lane].ticket() if call.lane else nullcontext() as ticket:
            if ticket:
                self.wait(ticket, scope)
            with Attempts(self.cluster, call, scope) as attempts:
                while True:
                    if attempts.needs_login:
                        self._log_in(attempts.token, scope)
                    exchange = attempts.begin()
                    try:
                        self._attempt(exchange, scope)
                        return exchange
                    except Error as error:
                        pause = attempts.pause_after(error)
                    time.sleep(pause)

    def wait[T](
        self, future: futures.Future[T], scope: Scope, server: Server | None = None, is_stream: bool = False
    ) -> T:
        pauses = self.cluster.pauses(scope, _POLL_INTERVAL, server, is_stream)
        while not future.done():
            futures.wait([future], next(pauses))
        return future.result()

    def close(self) -> None:
        self.cluster.is_closed = True
        for disconnect in self.streams.copy():
            disconnect()
        for http in self._idle.pop(os.getpid(), []):
            http.close()

    def _log_in(self, rejected: str | None, scope: Scope) -> None:
        with self.cluster.process.lanes["login"].ticket() as ticket, self.cluster.login() as call:
            if ticket:
                self.wait(ticket, scope)
            if self.cluster.token == rejected:
                exchange = self.send(call, scope)
                self.cluster.token = exchange.response.json()["token"]

    def _attempt(self, exchange: Exchange, scope: Scope) -> None:
        future = submit(lambda: self._exchange(exchange))
        try:
            self.wait(future, exchange.limit(scope), exchange.server)
        except BaseException:
            future.add_done_callback(lambda done: None if done.exception() else exchange.response.close())
            raise

    def _exchange(self, exchange: Exchange) -> None:
        idle = [] if exchange.is_stream else self._idle.setdefault(os.getpid(), [])
        try:
            http = idle.pop()
        except IndexError:
            http = transport(self.cluster.tls, STREAM_POOL if exchange.is_stream else REQUEST_POOL)
        exchange.request.extensions["trace"] = sockets.tracker()
        try:
            with exchange:
                if exchange.needs_body(http.handle_request(exchange.request)):
                    exchange.response.read()
        finally:
            idle.append(http)
            if self.cluster.is_closed:
                http.close()
