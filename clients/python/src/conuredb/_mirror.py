"""The state of a mirror, without I/O. It changes by whole revisions, and readers take copy-on-write snapshots."""

import json
import math
import os
import threading
from collections.abc import Iterator, Mapping

from ._clock import now
from ._cluster import Cluster, Exchange, Scope
from ._errors import AccessDenied, Error, HistoryTrimmed, Unavailable, from_response
from ._model import Data, Document, Item, item_fields, target, to_bytes
from ._watch import Cursor

DEFAULT_MAX_BYTES = 64 << 20

# The memory that a key takes besides its own bytes and its value.
_ITEM_OVERHEAD_BYTES = 256
# The server sends a heartbeat every second.
_MAX_SILENCE = 5.0
_RETRY_PAUSE, _LASTING_RETRY_PAUSE = 0.5, 5.0
# The position while the keys are loaded.
_LOADING = "0"

# One lock for all mirrors, so that a fork never copies one in the middle of a revision. Signal handlers may reenter it.
LOCK = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=LOCK.acquire, after_in_parent=LOCK.release, after_in_child=LOCK.release)


class Snapshot(Mapping[bytes, Item]):
    """The keys of a mirror at one `revision`, in order. It never changes."""

    def __init__(self, items: dict[bytes, Item], revision: int) -> None:
        self._items, self.revision = items, revision

    def __getitem__(self, key: Data) -> Item:
        return self._items[to_bytes(key)]

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._items))

    def __len__(self) -> int:
        return len(self._items)

    def changed_since(self, earlier: Snapshot) -> list[bytes]:
        """Returns the keys that were written or deleted since an earlier snapshot."""
        old, new = earlier._items, self._items
        return sorted(key for key in old.keys() | new.keys() if old.get(key) != new.get(key))


class Replica(Cursor):
    """Consumes a watch with `initial=true`."""

    def __init__(self, prefix: Data, max_bytes: int) -> None:
        super().__init__(None, prefix, None)
        self._target, self._max_bytes = target("/watch", prefix=prefix, initial=True), max_bytes
        self.items: dict[bytes, Item] = {}
        # `generation` counts the states that the mirror has had.
        self.revision, self.generation, self._size, self._is_shared = 0, 0, 0, False
        self.error: Error | None = None
        self.confirmed_at, self.is_closed, self._first_opened = -math.inf, False, math.inf
        self._discard_pending()

    def snapshot(self) -> Snapshot:
        with LOCK:
            self._is_shared = True
            return Snapshot(self.items, self.revision)

    def reload(self) -> None:
        """Makes the next connection load all keys. Reads show the present state until then."""
        self._last_id, self.confirmed_at, self.is_live, self.error = _LOADING, -math.inf, False, None

    def check_open(self) -> None:
        if self.is_closed:
            raise Error("the mirror is closed", "closed")

    def check(self) -> None:
        """Raises if waiting is futile."""
        self.check_open()
        if (error := self.error) and (not self.generation or _is_lasting(error)):
            raise error.with_traceback(None)

    def fail(self, cause: Exception, cluster: Cluster) -> float:
        """Records a failure, and returns the time until the next attempt."""
        error = cause if isinstance(cause, Error) else Error(f"the watch sent invalid data: {cause!r}", "bad_response")
        self.confirmed_at = -math.inf
        self.is_closed |= error.code == "closed"
        self._discard_pending()
        if not self.is_closed:
            # Another server may accept the watch, as during an upgrade.
            cluster.leave(cluster.process.current)
        if not isinstance(error, HistoryTrimmed):
            self.error = error
        return _LASTING_RETRY_PAUSE if _is_lasting(error) else _RETRY_PAUSE

    def connected(self, exchange: Exchange) -> None:
        with LOCK:
            known = self._cluster_id
            super().connected(exchange)
            # The position must not outlive its cluster, even if this connection delivers nothing.
            if self._cluster_id != known:
                self._last_id = _LOADING
            self._first_opened = min(self._first_opened, self._opened)
            self._discard_pending()

    def feed(self, chunk: bytes) -> None:
        for block in self._blocks(chunk):
            self.is_live = True
            with LOCK:
                self._accept(block)

    def pause(self, cluster: Cluster, scope: Scope) -> float:
        self.confirmed_at = -math.inf
        if not self.generation and now() > self._first_opened + cluster.timeout:
            raise self._server.unreachable("the watch keeps ending before the keys are loaded", "no")
        return super().pause(cluster, scope)

    def _accept(self, block: Document) -> None:
        kind, position = block.get("event"), block.get("id")
        if kind == "error":
            error = from_response(self._server.url, 0, block["data"].encode())
            if self.generation and isinstance(error, Unavailable):
                self.error = error
            raise error
        if kind in ("put", "delete", "expire"):
            item = Item(**item_fields(json.loads(block["data"])))
            self._pending[item.key] = item if kind == "put" else None
            self._pending_size += _size(self._pending[item.key])
            self._check_size(self._pending_size)
        if position and (position != _LOADING or kind == "synced"):
            self._commit(int(position.rpartition(".")[2]))
            if kind == "synced" or self.confirmed_at > -math.inf:
                self.confirmed_at, self.error = now(), None
        self._last_id = position or self._last_id

    def _commit(self, revision: int) -> None:
        is_load, size = self._last_id == _LOADING, self._pending_size
        if not is_load:
            size += self._size - sum(_size(self.items.get(key)) for key in self._pending)
        self._check_size(size)
        if is_load or self._pending:
            items = {} if is_load else self.items.copy() if self._is_shared else self.items
            for key, item in self._pending.items():
                if item:
                    items[key] = item
                else:
                    items.pop(key, None)
            self.generation += not (is_load and self.generation and items == self.items)
            self.items, self._size, self._is_shared = items, size, False
        self.revision = revision
        self._discard_pending()

    def _check_size(self, size: int) -> None:
        if size > self._max_bytes:
            # A resumed watch would fail at the same revision again.
            self._last_id = _LOADING
            raise Error(
                f"the mirror exceeds {self._max_bytes} bytes; mirror a longer prefix, or raise max_bytes",
                "mirror_too_large",
            )

    def _discard_pending(self) -> None:
        self._pending: dict[bytes, Item | None] = {}
        self._pending_size = 0


class Reads:
    """The local reads of a mirror. During an outage, and after `close`, they show its last state."""

    _replica: Replica

    def get(self, key: Data) -> Item | None:
        """Returns a key, or None. Use a `snapshot` to read several at one revision."""
        with LOCK:
            return self._live().items.get(to_bytes(key))

    def snapshot(self) -> Snapshot:
        return self._live().snapshot()

    @property
    def revision(self) -> int:
        return self._live().revision

    @property
    def is_current(self) -> bool:
        """Whether the mirror has caught up, and has heard from its server in the last 5 s."""
        replica = self._live()
        return not replica.is_closed and now() - replica.confirmed_at < _MAX_SILENCE

    @property
    def error(self) -> Error | None:
        """The last failure since the mirror was current."""
        return self._live().error

    def _live(self) -> Replica:
        raise NotImplementedError

    def _behind(self, revision: int) -> Unavailable:
        return Unavailable(
            f"the mirror is at revision {self._replica.revision}, and has not reached {revision} in time", "unreachable"
        )


def _is_lasting(error: Error) -> bool:
    return isinstance(error, AccessDenied) or error.code == "mirror_too_large"


def _size(item: Item | None) -> int:
    return len(item.key) + len(item.value) + _ITEM_OVERHEAD_BYTES if item else 0
