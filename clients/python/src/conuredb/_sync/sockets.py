"""Keeps a forked child off its parent's connections.

Threads end with a fork, but under gevent they are greenlets, which continue in the child. One that waits for a socket
would take bytes that the parent then misses. So in the child, each socket of the library is replaced by a dead one.
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

_sockets: WeakSet[socket.socket] = WeakSet()


def tracker() -> Callable[[str, dict[str, Any]], None]:
    """Returns the `trace` extension of httpx for one request. It records any connection that the request opens."""
    pid = os.getpid()

    def trace(event: str, info: dict[str, Any]) -> None:
        if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            if os.getpid() != pid:
                raise ConnectionAbortedError("the connection belongs to the parent process")
            _sockets.add(info["return_value"].get_extra_info("socket"))

    return trace


def _detach_inherited() -> None:
    """Leaves the descriptors open, because their owners will close them, and a new socket must not get the number."""
    inherited = [descriptor for it in list(_sockets) if (descriptor := it.fileno()) >= 0]
    _sockets.clear()
    if inherited:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as dead:
            for descriptor in inherited:
                os.dup2(dead.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_inherited)
