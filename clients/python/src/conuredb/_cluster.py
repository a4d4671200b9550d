"""The decisions about failover, exactly-once retries and login. The transports in `_sync` and `_async` do the I/O."""

import math
import os
import random
import secrets
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

import httpx

from . import _arguments
from ._clock import Duration, now
from ._errors import Applied, ConditionFailed, Error, Unavailable, from_response
from ._lane import Lane
from ._server import Server

# Each request in flight has an httpx transport of its own. A shared one would serialize them on its lock, which the
# garbage collector also takes when it closes a watch.
REQUEST_POOL = httpx.Limits(keepalive_expiry=30)
STREAM_POOL = httpx.Limits(max_keepalive_connections=0)

LaneName = Literal["ordinary", "keepalive", "release", "login"]
_LANE_WIDTHS: dict[LaneName, int] = {"ordinary": 32, "keepalive": 16, "release": 16, "login": 1}

_CONNECT_TIMEOUT = 2.0
# Longer than a node takes to refuse a write for lack of a quorum.
_ATTEMPT_TIMEOUT = 7.0
# Buffers hide how much of a larger body has arrived, so only the deadline limits its upload.
_LARGE_BODY_BYTES = 64 * 1024
# Lets the timeouts of httpx fire first, because they tell whether the request was sent.
_TIMEOUT_MARGIN = 0.05


@dataclass(slots=True)
class Call:
    method: str
    target: str
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    lane: LaneName | None = "ordinary"
    is_write: bool = False
    is_stream: bool = False
    idle_timeout: float = _ATTEMPT_TIMEOUT


@dataclass(frozen=True, slots=True)
class Scope:
    """The limits on the calls of one operation. `check` is polled during waits, and raises to end them."""

    deadline: float = math.inf
    check: Callable[[], None] | None = None
    outlives_client: bool = False

    @property
    def time_left(self) -> float:
        return self.deadline - now()

    def within(self, timeout: float) -> Scope:
        return Scope(min(self.deadline, now() + timeout), self.check, self.outlives_client)


UNBOUNDED = Scope()
# A release outlives the client, or others would wait for the lease to expire.
RELEASE = Scope(outlives_client=True)


def create_lanes() -> dict[LaneName, Lane]:
    return {name: Lane(width) for name, width in _LANE_WIDTHS.items()}


def backoff(failures: int, initial: float = 0.05) -> float:
    return min(1.0, initial * (1 << min(failures, 10))) * random.uniform(0.5, 1)


class _Process:
    """The state that a forked child must not share, or its writes would pass for its parent's."""

    def __init__(self, urls: list[str], tls: ssl.SSLContext) -> None:
        self.pid = os.getpid()
        self.servers = [Server(url, tls, position) for position, url in enumerate(urls)]
        self.current = self.servers[0]
        self.lanes = create_lanes()
        self.sessions: list[tuple[str, int]] = []


class Cluster:
    def __init__(
        self,
        servers: str | Sequence[str],
        user: str | None,
        password: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        timeout: Duration,
    ) -> None:
        addresses = _arguments.addresses(servers)
        _arguments.check_credentials(user, password, token, tls)
        self.token = token and token.strip()
        if self.token and not (self.token.isascii() and self.token.isprintable()):
            raise ValueError("the token has characters other than printable ASCII; copy it again")
        self.tls = tls or ssl.create_default_context()
        self.basic = user and "Basic " + b64encode(f"{user}:{password}".encode()).decode()
        self.timeout = _arguments.timeout_seconds(timeout)
        self.is_closed = False
        self._urls = [it if "://" in it else f"{'https' if tls else 'http'}://{it}" for it in addresses]
        self._process = _Process(self._urls, self.tls)

    @property
    def process(self) -> _Process:
        if self._process.pid != os.getpid():
            self._process = _Process(self._urls, self.tls)
        return self._process

    def leave(self, server: Server) -> Server:
        """Returns the next server, and makes later calls begin there."""
        process = self.process
        following = process.servers[(server.position + 1) % len(process.servers)]
        if process.current is server:
            process.current = following
        return following

    def check(self, scope: Scope) -> None:
        if self.is_closed and not scope.outlives_client:
            raise Error("the client is closed", "closed")
        if scope.check:
            scope.check()

    def pauses(self, scope: Scope, step: float, server: Server | None, is_stream: bool) -> Iterator[float]:
        """Divides a wait for `server`, or else for a connection, into steps. Raises when the wait must end."""
        since = now()
        while (time_left := scope.time_left + _TIMEOUT_MARGIN) > 0:
            yield min(step, time_left)
            self.check(scope)
            if server and len(self._urls) > 1 and server.is_lost(since, is_stream):
                break
        raise server.unreachable("no response", "unknown") if server else _unsent()

    @contextmanager
    def login(self) -> Iterator[Call]:
        try:
            yield Call("POST", "/login", b"", {"Authorization": self.basic or ""}, lane=None)
        except Error as error:
            if error.code not in ("bad_body", "not_found"):
                raise
            self.token = ""  # The server has no users.


class Attempts:
    """The attempts of one call. As a context manager, it lends a write its idempotency key, and completes errors."""

    def __init__(self, cluster: Cluster, call: Call, scope: Scope) -> None:
        self._cluster, self._call, self._scope = cluster, call, scope
        self.server, self.token = cluster.process.current, cluster.token
        self._may_log_in = bool(cluster.basic) and call.target != "/login"
        self.needs_login = self._may_log_in and self.token is None
        self._applied: Applied = "no"
        self._error: Error | None = None
        self._failures, self._slowest_refusal, self._sent = 0, 0.0, 0.0

    def __enter__(self) -> Attempts:
        # A KVS node that has left its store refuses such a request, and the next server gets it.
        if len(self._cluster.process.servers) > 1:
            self._call.headers["X-Conure-Require"] = "member"
        # A session has one write in flight, so each write borrows one.
        if self._call.is_write:
            self._sessions = self._cluster.process.sessions
            try:
                self._session, self._sequence = self._sessions.pop()
            except IndexError:
                self._session, self._sequence = secrets.token_hex(16), 1
            self._call.headers["Idempotency-Key"] = f"{self._session}:{self._sequence}"
        return self

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        if self._call.is_write:
            self._sessions.append((self._session, self._sequence + 1))
        # Had an earlier attempt been applied, the server would have returned that result instead of a failed condition.
        if isinstance(error, Error) and not isinstance(error, ConditionFailed):
            error.applied = self._applied if self._call.is_write else "no"

    def begin(self) -> Exchange:
        self._cluster.check(self._scope)
        if (time_left := self._scope.time_left) <= 0:
            raise self._error or _unsent()
        self._may_log_in &= not self.needs_login
        self.needs_login, self.token, self._sent = False, self._cluster.token, now()
        return Exchange(self.server, self._call, self.token, time_left)

    def pause_after(self, error: Error) -> float:
        """Returns the time until the next attempt. Raises if there is none."""
        applied = "unknown" if error.code == "closed" else error.applied
        if self._applied != "yes" and applied != "no":
            self._applied = applied
        if self._may_log_in and error.code == "unauthorized":
            self.needs_login = True
            return 0
        if not isinstance(error, Unavailable):
            raise error
        if is_refusal := error.code != "unreachable":
            self._slowest_refusal = max(self._slowest_refusal, now() - self._sent)
        if is_refusal or not self._error or self._error.code == "unreachable":
            self._error = error
        self.server, self._failures = self._cluster.leave(self.server), self._failures + 1
        rounds, rest = divmod(self._failures, len(self._cluster.process.servers))
        pause = 0 if rest else backoff(rounds - 1)
        # An attempt that the deadline cuts off would turn "not applied" into "unknown".
        if pause + 1.25 * self._slowest_refusal + _TIMEOUT_MARGIN >= self._scope.time_left:
            raise self._error
        return pause


class Exchange:
    """One request and its response. As a context manager, it converts a failure of either to an `Error`."""

    response: httpx.Response

    def __init__(self, server: Server, call: Call, token: str | None, time_left: float) -> None:
        self.server, self.is_stream, self._is_success = server, call.is_stream, False
        idle = call.idle_timeout if call.is_stream else min(call.idle_timeout, time_left)
        if len(call.body or b"") > _LARGE_BODY_BYTES:
            idle = time_left
        timeouts = {"connect": min(_CONNECT_TIMEOUT, time_left), "read": idle, "write": idle}
        # The store below /eventual has the users of its cluster.
        base = server.url.removesuffix("/eventual") if call.target == "/login" else server.url
        bearer = {"Authorization": f"Bearer {token}"} if token else {}
        headers = {"Accept": "application/json", **bearer, **call.headers}
        self.request = httpx.Request(
            call.method, base + call.target, headers=headers, content=call.body, extensions={"timeout": timeouts}
        )

    def limit(self, scope: Scope) -> Scope:
        return scope.within(_ATTEMPT_TIMEOUT) if self.is_stream else scope

    def needs_body(self, response: httpx.Response) -> bool:
        self.response, self._is_success = response, response.is_success and "x-conure-served-by" in response.headers
        return not (self._is_success and self.is_stream)

    def __enter__(self) -> None:
        pass

    def __exit__(self, _class: object, cause: BaseException | None, _traceback: object) -> None:
        if isinstance(cause, httpx.RequestError | OSError):
            is_unsent = isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout)
            applied: Applied = "yes" if self._is_success else "no" if is_unsent else "unknown"
            raise self.server.unreachable(cause, applied) from cause
        if cause is None and not self._is_success:
            raise from_response(self.server.url, self.response.status_code, self.response.content)


def _unsent() -> Unavailable:
    return Unavailable(
        "timed out before a connection was free; make fewer calls at once, or raise the timeout", "unreachable"
    )
