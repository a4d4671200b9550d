"""The position of a watch, from which it resumes without a gap or a duplicate."""

import json
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from ._clock import now
from ._cluster import Call, Cluster, Exchange, Scope, backoff
from ._errors import AccessDenied, Unavailable, from_response
from ._model import Data, Document, Event, target, to_event

# The errors of a stream after which the next request logs in again, finds another server, or reports a lasting cause.
RESUMABLE = (Unavailable, AccessDenied)

# The server sends a heartbeat every 15 s.
_IDLE_TIMEOUT = 40.0
# After a node has reported an outage, a load balancer may refuse the watch, or pass it to nodes that hang.
_OUTAGE_TIMEOUT = 120.0
_CLUSTER_ID = "x-conure-cluster-id"


class Cursor:
    def __init__(
        self, key: Data | None, prefix: Data | None, from_revision: int | None, previous: bool = False
    ) -> None:
        self.events: deque[Event] = deque()
        self._target = target("/watch", key=key, prefix=prefix, from_revision=from_revision, prev=previous)
        self._next, self._last_id, self._cluster_id = from_revision, "", ""
        # A watch resumes at the start of a revision, so the events since `_last_id` arrive again.
        self._delivered, self._failures = 0, 0

    @property
    def position(self) -> int | None:
        following = self._next
        with suppress(IndexError):
            return self.events[0].revision
        return following

    @property
    def has_begun(self) -> bool:
        return bool(self._last_id)

    def call(self) -> Call:
        resumed = {"Accept": "text/event-stream", "Last-Event-ID": self._last_id, _CLUSTER_ID: self._cluster_id}
        headers = {name: value for name, value in resumed.items() if value}
        return Call("GET", self._target, None, headers, lane=None, is_stream=True, idle_timeout=_IDLE_TIMEOUT)

    def connected(self, exchange: Exchange) -> None:
        self._server, self._opened = exchange.server, now()
        self._cluster_id = exchange.response.headers.get(_CLUSTER_ID, self._cluster_id)
        self._line, self._received, self.is_live = bytearray(), 0, False
        self._block: dict[str, str] = {}
        self.min_timeout = 0.0

    def feed(self, chunk: bytes) -> None:
        for block in self._blocks(chunk):
            self.is_live = True
            if block.get("event") == "error":
                self.min_timeout = _OUTAGE_TIMEOUT if '"outage":true' in block["data"] else 0
                raise from_response(self._server.url, 0, block["data"].encode())
            if "data" in block:
                self._received += 1
                if self._received > self._delivered:
                    self.events.append(to_event(json.loads(block["data"]), block["event"]))
                    self._delivered += 1
            if block.get("id", self._last_id) != self._last_id:
                self._last_id, self._delivered, self._received = block["id"], 0, 0
                self._next = int(self._last_id.rpartition(".")[2]) + 1

    def pause(self, cluster: Cluster, scope: Scope) -> float:
        """Returns the time until the next connection, which must be made within `scope`."""
        self._failures = self._failures + 1 if now() - self._opened < 1 else 0
        if scope.time_left <= 0:
            raise self._server.unreachable("the watch sent no data; does a proxy buffer it?", "no")
        # The position of a KVS node names that node, and is valid only there.
        if self._cluster_id or "." not in self._last_id:
            cluster.leave(self._server)
        return min(backoff(self._failures), max(0, scope.time_left / 2))

    def _blocks(self, chunk: bytes) -> Iterator[Document]:
        """Parses server-sent events. `iter_lines` of httpx would also split at Unicode line separators."""
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            if text := (self._line + end).decode():
                name, _, value = text.partition(": ")
                self._block[name] = value
            else:
                yield self._block
                self._block = {}
            self._line.clear()
        self._line += rest
