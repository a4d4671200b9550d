"""Failover, exactly-once retries and login."""

import asyncio
import os
import random
import secrets
import ssl
import time
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field

import httpx

from ._errors import Applied, ConditionFailed, Error, Unavailable, from_response
from ._io import MAX_REQUESTS, Asyncio, Blocking
from ._server import Server

_CONNECT_TIMEOUT = 2.0


@dataclass(slots=True)
class Call:
    method: str
    target: str
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    is_stream: bool = False
    # Longer than a node takes to refuse a write for lack of a quorum.
    idle_timeout: float = 7.0
    # The outcome of the attempts so far.
    applied: Applied = "no"


def backoff(failures: int, initial: float = 0.05) -> float:
    return min(1.0, initial * (1 << min(failures, 10))) * random.uniform(0.5, 1)


class Transport:
    _current: Server

    def __init__(
        self,
        io: type[Blocking | Asyncio],
        servers: str | Sequence[str],
        user: str | None,
        password: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        timeout: float,
    ) -> None:
        self._addresses = [it.strip() for it in (servers.split(",") if isinstance(servers, str) else servers)]
        if not self._addresses:
            raise ValueError("no servers; give at least one URL, such as http://127.0.0.1:8081")
        self._token = token and token.strip()
        if self._token and not (self._token.isascii() and self._token.isprintable()):
            raise ValueError("the token has characters other than printable ASCII; copy it again")
        self._io_class = io
        self._tls = tls or ssl.create_default_context()
        self._basic = user and "Basic " + b64encode(f"{user}:{password}".encode()).decode()
        self._timeout = timeout
        self._is_closed = False
        self._pid = 0
        self._own_resources()

    async def get(self, target: str) -> httpx.Response:
        self._own_resources()
        async with self._requests:
            return (await self.send(Call("GET", target)))[1]

    async def write(self, call: Call) -> httpx.Response:
        """Sends a write under an idempotency key. A session has one write in flight, so each write borrows one."""
        self._own_resources()
        async with self._requests:
            session, sequence = self._sessions.pop()
            call.headers["Idempotency-Key"] = f"{session}:{sequence}"
            try:
                return (await self.send(call))[1]
            finally:
                self._sessions.append((session, sequence + 1))

    async def send(self, call: Call, deadline: float | None = None) -> tuple[Server, httpx.Response]:
        self._own_resources()
        deadline = deadline or time.monotonic() + self._timeout
        token, may_log_in = self._token, bool(self._basic)
        needs_login = may_log_in and token is None
        while True:
            try:
                if needs_login:
                    may_log_in = False
                    token = await self._log_in(token, deadline)
                if token:
                    call.headers["Authorization"] = f"Bearer {token}"
                return await self._retry(call, deadline)
            except Error as error:
                needs_login = may_log_in and error.code == "unauthorized"
                if needs_login:
                    continue
                # Had an earlier attempt been applied, the server would have returned that result instead.
                if not isinstance(error, ConditionFailed):
                    error.applied = call.applied if "Idempotency-Key" in call.headers else "no"
                raise

    def leave(self, server: Server) -> Server:
        """Returns the next server, and makes later calls begin there."""
        following = self._servers[(self._servers.index(server) + 1) % len(self._servers)]
        if self._current is server:
            self._current = following
        return following

    async def close(self) -> None:
        self._own_resources()
        self._is_closed = True
        for server in self._servers:
            server.disconnect()
        await self.io.close()

    def _own_resources(self) -> None:
        """Gives a forked process its own connections and sessions, or its writes would pass for its parent's."""
        if self._pid == os.getpid():
            return
        self.io = self._io_class(self._tls)
        self._servers = [Server(it, self._tls, len(self._addresses) > 1) for it in self._addresses]
        self._current = self._servers[0]
        self._sessions = [(secrets.token_hex(16), 1) for _ in range(MAX_REQUESTS)]
        self._requests, self._login = self.io.Semaphore(MAX_REQUESTS), self.io.Semaphore(1)
        self._pid = os.getpid()

    async def _log_in(self, rejected: str | None, deadline: float) -> str | None:
        async with self._login:
            if self._token == rejected and self._basic:
                try:
                    _, response = await self._retry(
                        Call("POST", "/login", b"", {"Authorization": self._basic}), deadline
                    )
                    self._token = response.json()["token"]
                except Error as error:
                    if error.code not in ("bad_body", "not_found"):
                        raise
                    self._token = ""  # The server has no users.
            return self._token

    async def _retry(self, call: Call, deadline: float) -> tuple[Server, httpx.Response]:
        server, failures, slowest_refusal = self._current, 0, 0.0
        refusal: Error | None = None
        while not self._is_closed:
            sent = time.monotonic()
            try:
                return server, await self._attempt(server, call, max(0.001, deadline - sent))
            except asyncio.CancelledError:
                # Otherwise, calls under a short `wait_for` would never get past a server that hangs.
                self.leave(server)
                raise
            except Error as error:
                if call.applied != "yes" and error.applied != "no":
                    call.applied = error.applied
                if not isinstance(error, Unavailable):
                    raise
                if error.code != "unreachable":
                    refusal, slowest_refusal = error, max(slowest_refusal, time.monotonic() - sent)
                server, failures = self.leave(server), failures + 1
                rounds, rest = divmod(failures, len(self._servers))
                pause = 0 if rest else backoff(rounds - 1)
                # An attempt that the deadline cuts off would turn "not applied" into "unknown".
                if time.monotonic() + pause + 1.25 * slowest_refusal + 0.05 >= deadline:
                    raise refusal or error from error.__cause__
            await self.io.sleep(pause)
        raise Error("the client is closed", "closed")

    async def _attempt(self, server: Server, call: Call, time_left: float) -> httpx.Response:
        idle = call.idle_timeout if call.is_stream else min(call.idle_timeout, time_left)
        timeouts = {"connect": min(_CONNECT_TIMEOUT, time_left), "read": idle, "write": idle}
        # The store below /eventual has the users of its cluster.
        base = server.url.removesuffix("/eventual") if call.target == "/login" else server.url
        headers = {"Accept": "application/json", **call.headers}
        request = httpx.Request(
            call.method, base + call.target, headers=headers, content=call.body, extensions={"timeout": timeouts}
        )
        is_success = False
        try:
            with server.probed():
                response = await self.io.send(request, server.trace)
                is_success = response.is_success and "x-conure-served-by" in response.headers
                if not (is_success and call.is_stream):
                    await self.io.read(response)
        except (httpx.RequestError, OSError) as cause:
            is_unsent = isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout)
            applied: Applied = "yes" if is_success else "no" if is_unsent else "unknown"
            raise Unavailable(f"{server.url}: {str(cause) or type(cause).__name__}", "unreachable", applied) from cause
        if not is_success:
            raise from_response(server.url, response.status_code, response.content)
        return response
