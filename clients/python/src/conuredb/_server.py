"""One server, and the detection of its silence.

A timeout cannot tell a hung server from one that waits for an election or has no events, so `/readyz` is probed while
calls wait. Watches also leave a server that is not ready, because that may have stopped receiving changes.
"""

import ssl
from typing import Literal

import httpx

from ._clock import now
from ._errors import Applied, Unavailable
from ._names import transport
from ._threads import submit

_REQUEST_PROBE_INTERVAL = 1.0
_STREAM_PROBE_INTERVAL = 3.0
_PROBE_TIMEOUT = 1.5

_Health = Literal["ready", "not ready", "silent"]


class Server:
    def __init__(self, url: str, tls: ssl.SSLContext, position: int) -> None:
        self.url, self.position = url.rstrip("/"), position
        try:
            parsed = httpx.URL(self.url)
            if parsed.scheme not in ("http", "https") or not parsed.host or parsed.userinfo or parsed.query:
                raise httpx.InvalidURL("expected only a scheme, host, port and path")
        except httpx.InvalidURL as error:
            remedy = "give a URL such as http://node1:8081"
            raise ValueError(f"invalid server address in servers[{position}]: {error}; {remedy}") from None
        self._tls = tls
        self._is_probing = False
        self._verdict: tuple[float, _Health] = (0, "ready")

    def is_lost(self, since: float, is_stream: bool) -> bool:
        """Returns whether a wait that began at `since` should end. Starts a probe if one is due."""
        probed, health = self._verdict
        interval = _STREAM_PROBE_INTERVAL if is_stream else _REQUEST_PROBE_INTERVAL
        if now() < since + interval:
            return False
        if probed > since and (health == "silent" or (is_stream and health == "not ready")):
            return True
        if now() >= probed + interval and not self._is_probing:
            self._is_probing = True
            submit(self._probe)
        return False

    def unreachable(self, cause: object, applied: Applied) -> Unavailable:
        return Unavailable(f"{self.url}: {str(cause) or type(cause).__name__}", "unreachable", applied)

    def _probe(self) -> None:
        health: _Health = "ready"
        try:
            with httpx.Client(transport=transport(self._tls, httpx.Limits()), trust_env=False) as client:
                response = client.get(f"{self.url}/readyz", timeout=_PROBE_TIMEOUT)
            health = "not ready" if response.status_code == 503 else "ready"
        except httpx.TimeoutException:
            health = "silent"
        except httpx.HTTPError, OSError:
            pass  # A server that refuses connections may be completing its last requests.
        finally:
            self._verdict, self._is_probing = (now(), health), False
