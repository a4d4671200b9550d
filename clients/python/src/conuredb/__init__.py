"""The client of ConureDB: `Client` blocks, and `AsyncClient` is for asyncio.

    db = Client(["http://node1:8081", "http://node2:8081"])
    db.put("app/color", "blue", ttl=30)

Keys and values are bytes; text is encoded as UTF-8. Durations are seconds or a `timedelta`.
`conuredb.testing` starts nodes for tests.
"""

from . import txn
from ._async.client import AsyncClient
from ._async.lease import AsyncLease, AsyncLock
from ._async.mirror import AsyncMirror
from ._async.watch import AsyncWatch
from ._errors import AccessDenied, ConditionFailed, Error, HistoryTrimmed, LeaseLost, OutOfBounds, Unavailable
from ._mirror import Snapshot
from ._model import Event, Item, Page, Usage
from ._sync.client import Client
from ._sync.lease import Lease, Lock
from ._sync.mirror import Mirror
from ._sync.watch import Watch

__all__ = [
    "AccessDenied",
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncWatch",
    "Client",
    "ConditionFailed",
    "Error",
    "Event",
    "HistoryTrimmed",
    "Item",
    "Lease",
    "LeaseLost",
    "Lock",
    "Mirror",
    "OutOfBounds",
    "Page",
    "Snapshot",
    "Unavailable",
    "Usage",
    "Watch",
    "txn",
]
