"""One server, and the detection of its silence.

A timeout cannot tell a hung server from one that waits for an election or has no events. While calls wait, a thread
therefore probes `/readyz`. If that times out, it shuts down the server's sockets, which also ends blocking reads.
Watches also leave a server that is not ready: cut off from its leader, it would never send another event.
"""

import contextlib
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Iterable, Iterator
from typing import Any

import httpx

from ._model import Document

_REQUEST_PROBE_INTERVAL = 1.0
_STREAM_PROBE_INTERVAL = 3.0
_PROBE_TIMEOUT = 1.5


class Server:
    def __init__(self, address: str, tls: ssl.SSLContext | bool, has_alternative: bool) -> None:
        self.url = (address if "://" in address else f"http://{address}").rstrip("/")
        try:
            url = httpx.URL(self.url)
            if url.scheme not in ("http", "https") or not url.host or url.userinfo or url.query:
                raise httpx.InvalidURL("expected only a scheme, host and port")
        except httpx.InvalidURL as error:
            raise ValueError(f"invalid server address: {error}; give a URL such as http://node1:8081") from None
        self._tls = tls
        self._needs_thread = has_alternative
        self._mutex = threading.Lock()
        self._streams: weakref.WeakSet[Any] = weakref.WeakSet()
        self._waits: list[tuple[float, float, Any]] = []

    def trace(self, event: str, info: Document) -> None:
        """Learns of new connections, through the `trace` extension of httpx."""
        if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            with self._mutex:
                self._streams.add(info["return_value"])

    @contextlib.contextmanager
    def probed(self, stream: Any = None) -> Iterator[None]:
        """Marks the wait of a request, or of the watch on this network stream."""
        wait = (time.monotonic(), _STREAM_PROBE_INTERVAL if stream else _REQUEST_PROBE_INTERVAL, stream)
        with self._mutex:
            self._waits.append(wait)
            starts, self._needs_thread = self._needs_thread, False
        try:
            if starts:
                threading.Thread(target=self._probe, name="conuredb-probe", daemon=True).start()
            yield
        finally:
            # Without the mutex: the garbage collector may close an abandoned watch while this thread holds it.
            self._waits.remove(wait)

    def disconnect(self) -> None:
        with self._mutex:
            streams = list(self._streams)
        _shut_down(streams)

    def _probe(self) -> None:
        probed = 0.0
        while True:
            time.sleep(_REQUEST_PROBE_INTERVAL / 2)
            with self._mutex:
                if not (waits := self._waits.copy()):
                    self._needs_thread = True
                    return
            if time.monotonic() < min(max(since, probed) + interval for since, interval, _ in waits):
                continue
            try:
                response = httpx.get(f"{self.url}/readyz", verify=self._tls, timeout=_PROBE_TIMEOUT, trust_env=False)
                if response.status_code == 503:
                    _shut_down(stream for *_, stream in self._waits.copy() if stream)
            except httpx.TimeoutException:
                self.disconnect()
            except (httpx.HTTPError, OSError):
                pass  # A server that refuses connections may be completing its last requests.
            probed = time.monotonic()


def _shut_down(streams: Iterable[Any]) -> None:
    for stream in streams:
        # A stream that is closed may have no socket.
        with contextlib.suppress(OSError, AttributeError):
            stream.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
