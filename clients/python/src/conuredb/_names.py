"""Name resolution apart from connecting.

If the first of two name servers is down, each lookup takes longer than a connect timeout. So only the first lookup of a
name is awaited in full. Later connections use the last answer if the lookup is slow, and it goes on for the next one.
"""

import asyncio
import ipaddress
import os
import socket
import ssl
from concurrent import futures
from contextlib import suppress
from typing import Any

import httpcore
import httpx

from ._clock import now
from ._threads import submit

_SLOW_LOOKUP = 0.25
# With `myhostname` in nsswitch.conf, an outage of the name servers looks like a name that does not exist.
_MISSING_NAME_PERIOD = 300
_MAX_NAMES = 4096
_CONNECT_ERRORS = (httpcore.ConnectError, httpcore.ConnectTimeout)


class _Name:
    def __init__(self, host: str) -> None:
        self.host = host
        # The address that last accepted a connection comes first.
        self.addresses: list[str] = []
        self.error = f"{host} has no address"
        self._is_answered = self._was_slow = False
        self._lookup: futures.Future[None] | None = None
        self._missing_since: float | None = None

    def refresh(self) -> tuple[futures.Future[None], float | None]:
        """Returns the lookup in progress, and the time to wait for it."""
        lookup = self._lookup
        if not lookup or lookup.done():
            lookup = self._lookup = submit(self._look_up)
        return lookup, (0 if self._was_slow else _SLOW_LOOKUP) if self._is_answered else None

    def prefer(self, address: str) -> None:
        self.addresses = sorted(self.addresses, key=lambda it: it != address)

    def _look_up(self) -> None:
        started, preferred = now(), self.addresses[:1]
        try:
            found = [str(it[4][0]) for it in socket.getaddrinfo(self.host, None, type=socket.SOCK_STREAM)]
            self.addresses = sorted(dict.fromkeys(found), key=lambda it: it not in preferred)
            self._missing_since = None
        except (OSError, UnicodeError) as error:
            self.error = str(error)
            # Any other failure keeps the last addresses for good.
            if getattr(error, "errno", None) == socket.EAI_NONAME:
                if self._missing_since is None:
                    self._missing_since = started
                if started - self._missing_since >= _MISSING_NAME_PERIOD:
                    self.addresses = []
        self._is_answered, self._was_slow = True, now() - started >= _SLOW_LOOKUP


# By process, because a forked child has none of its parent's threads.
_names: dict[tuple[int, str], _Name] = {}


def _name_of(host: str) -> _Name | None:
    """Returns None for an IP address."""
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return None
    if len(_names) >= _MAX_NAMES:
        _names.clear()
    return _names.setdefault((os.getpid(), host), _Name(host))


class _Backend(httpcore.SyncBackend):
    def connect_tcp(self, host: str, port: int, *args: Any, **kwargs: Any) -> httpcore.NetworkStream:
        if not (name := _name_of(host)):
            return super().connect_tcp(host, port, *args, **kwargs)
        lookup, timeout = name.refresh()
        futures.wait([lookup], timeout)
        failure: Exception = httpcore.ConnectError(name.error)
        for address in name.addresses:
            try:
                stream = super().connect_tcp(address, port, *args, **kwargs)
            except _CONNECT_ERRORS as error:
                failure = error
            else:
                name.prefer(address)
                return stream
        raise failure


class _AsyncBackend(httpcore.AnyIOBackend):
    async def connect_tcp(self, host: str, port: int, *args: Any, **kwargs: Any) -> httpcore.AsyncNetworkStream:
        if not (name := _name_of(host)):
            return await super().connect_tcp(host, port, *args, **kwargs)
        lookup, timeout = name.refresh()
        # Unlike `wait_for`, this never cancels the lookup, which other connections share.
        await asyncio.wait([asyncio.wrap_future(lookup)], timeout=timeout)
        failure: Exception = httpcore.ConnectError(name.error)
        for address in name.addresses:
            try:
                stream = await super().connect_tcp(address, port, *args, **kwargs)
            except _CONNECT_ERRORS as error:
                failure = error
            else:
                name.prefer(address)
                return stream
        raise failure


# httpx has no parameter for the backend of its pool. If its attributes change, it resolves names by itself again.
def transport(tls: ssl.SSLContext, limits: httpx.Limits) -> httpx.HTTPTransport:
    http = httpx.HTTPTransport(verify=tls, limits=limits)
    with suppress(AttributeError):
        http._pool._network_backend = _Backend()
    return http


def async_transport(tls: ssl.SSLContext, limits: httpx.Limits) -> httpx.AsyncHTTPTransport:
    http = httpx.AsyncHTTPTransport(verify=tls, limits=limits)
    with suppress(AttributeError):
        http._pool._network_backend = _AsyncBackend()
    return http
