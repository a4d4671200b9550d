"""The calls on keys, without I/O. A `Plan` yields requests, and is sent each response or error."""

import json
import time
from collections.abc import Callable, Generator, Iterable
from typing import TypeVar

import httpx

from ._cluster import UNBOUNDED, Call, Scope, backoff
from ._errors import ConditionFailed, Error, LeaseLost
from ._model import Data, Document, Event, Item, Ttl, duration, integer, item_fields, target, to_bytes
from .txn import Compare, Op, OpResult, Result

T = TypeVar("T")
Plan = Generator[Call, httpx.Response, T]


def reading(revision: int | None, stale: bool, max_stale: float | None) -> Document:
    return {"revision": revision, "stale": stale or max_stale is not None, "max_stale": duration(max_stale)}


def get(key: Data, options: Document) -> Plan[Item | None]:
    return _item(Call("GET", target("/kv", key=key, **options)))


def touch(key: Data, ttl: float) -> Plan[Item | None]:
    return _item(Call("POST", target("/kv", key=key, ttl=duration(ttl) or ""), b"", is_write=True))


def _item(call: Call) -> Plan[Item | None]:
    try:
        response = yield call
    except Error as error:
        if error.code == "key_not_found":
            return None
        raise
    ttl = response.headers.get("x-conure-ttl")
    return Item(**item_fields(response.json()), ttl=int(ttl.removesuffix("ms")) / 1000 if ttl else None)


def put(
    key: Data, value: Data, ttl: Ttl, lease: str | None, if_revision: int | None, if_absent: bool = False
) -> Plan[int]:
    resource = target("/kv", key=key, ttl=duration(ttl), lease=lease)
    response = yield Call("PUT", resource, to_bytes(value), _condition(if_revision, if_absent), is_write=True)
    return int(response.headers["x-conure-revision"])


def add(key: Data, delta: int, low: int | None, high: int | None, ttl: float | None) -> Plan[int]:
    resource = target("/kv", key=key, add=integer(delta) or "", min=integer(low), max=integer(high), ttl=duration(ttl))
    return int((yield Call("POST", resource, b"", is_write=True)).json()["value"])


def copy(key: Data, if_revision: int | None, **query: Data | bool) -> Plan[int]:
    response = yield Call("POST", target("/kv", key=key, **query), b"", _condition(if_revision), is_write=True)
    return int(response.headers["x-conure-revision"])


def to_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def delete(key: Data, if_revision: int | None) -> Plan[bool]:
    response = yield Call("DELETE", target("/kv", key=key), None, _condition(if_revision), is_write=True)
    return response.headers["x-conure-deleted"] != "0"


def delete_prefix(prefix: Data) -> Plan[int]:
    return int((yield Call("DELETE", target("/kv", prefix=prefix), is_write=True)).json()["deleted"])


def txn(compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]) -> Plan[Result]:
    body = json.dumps({"compare": list(compare), "success": list(then), "failure": list(otherwise)})
    done = (yield Call("POST", "/txn", body.encode(), is_write=True)).json()
    return Result(done["succeeded"], done["revision"], [_op_result(it) for it in done["results"]])


def revision(prefix: Data) -> Plan[int]:
    return int((yield Call("GET", target("/kv", prefix=prefix, keys_only=True, limit=1))).json()["revision"])


class Scan:
    """The pages of a range, all as of `revision`."""

    def __init__(self, selection: Document, page_size: int, options: Document) -> None:
        self._selection, self._options = selection, {**options, "limit": page_size}
        self.revision, self.has_more = 0, True

    def page(self) -> Plan[list[Item]]:
        page = (yield Call("GET", target("/kv", **self._selection, **self._options))).json()
        self._selection, self._options["revision"] = {"cursor": page["next"]}, None
        self.revision, self.has_more = page["revision"], bool(page["next"])
        return [Item(**item_fields(it)) for it in page["items"]]


class History:
    """The pages of a key's versions."""

    def __init__(self, key: Data) -> None:
        self._key, self.has_more = key, True
        self._next: int | None = None

    def page(self) -> Plan[list[Event]]:
        page = (yield Call("GET", target("/kv", key=self._key, history=True, revision=self._next))).json()
        self._next, self.has_more = page["next"], bool(page["next"])
        return [Event(**item_fields({**it, "key": self._key}), kind=it["kind"]) for it in page["items"]]


class Update:
    """The rounds of a read-modify-write. They share one timeout, which excludes the time in the user's function."""

    def __init__(self, key: Data, timeout: float) -> None:
        self._key, self._conflicts, self._started = key, 0, 0.0
        self.scope = UNBOUNDED.within(timeout)
        self.value = b""

    def read(self) -> Plan[None]:
        self._started = time.monotonic()
        self._old = yield from get(self._key, {})

    def apply(self, change: Callable[[bytes | None], Data]) -> None:
        self._read_at = time.monotonic()
        self.value = to_bytes(change(self._old.value if self._old else None))
        change_time = time.monotonic() - self._read_at
        self.scope, self._started = Scope(self.scope.deadline + change_time), self._started + change_time

    def write(self) -> Plan[float | None]:
        """Returns the pause before the next round, if there was a conflict."""
        try:
            yield from self._replace(self._old)
            return None
        except (ConditionFailed, LeaseLost) as error:
            pause, self._conflicts = backoff(self._conflicts, 0.005), self._conflicts + 1
            # A round that the deadline cuts off would have an unknown outcome.
            if error.applied != "no" or pause + 2 * (time.monotonic() - self._started) >= self.scope.time_left:
                raise
            return pause

    def _replace(self, old: Item | None) -> Plan[int]:
        if not old or (old.ttl is None and not old.lease):
            return (yield from put(self._key, self.value, None, None, old.revision if old else None, not old))
        try:
            return (yield from put(self._key, self.value, "keep", None, old.revision))
        except Error as error:
            # These two codes mean that a member is older than release 0.5.
            if error.code not in ("bad_parameter", "refused") or error.applied != "no":
                raise
        ttl = None if old.ttl is None else max(old.ttl + self._read_at - time.monotonic(), 0.001)
        return (yield from put(self._key, self.value, ttl, old.lease, old.revision))


def _condition(revision: int | None, absent: bool = False) -> dict[str, str]:
    headers = {"If-None-Match": "*"} if absent else {}
    return headers if revision is None else {**headers, "If-Match": f'"{revision:d}"'}


def _op_result(result: Document) -> OpResult:
    items = [result["item"]] if result.get("item") else result.get("items", [])
    incomplete = any(result.get(name) for name in ("more", "too_large", "forgotten"))
    value = int(result["value"]) if "value" in result else None
    return OpResult([Item(**item_fields(it)) for it in items], result.get("deleted", 0), incomplete, value)
