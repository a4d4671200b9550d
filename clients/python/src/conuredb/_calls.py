"""The calls on keys, without I/O. A `Plan` yields requests, and is sent each response or error."""

import json
import math
import operator
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from typing import Any

import httpx

from . import txn as operations
from ._clock import Duration, now
from ._cluster import UNBOUNDED, Call, Scope, backoff
from ._errors import ConditionFailed, Error, LeaseLost, Unavailable
from ._model import (
    Data,
    Document,
    Event,
    Item,
    Page,
    Ttl,
    Usage,
    bytes_field,
    duration,
    integer,
    item_fields,
    target,
    to_bytes,
    to_event,
)
from .txn import Compare, Op, OpResult, Result

type Plan[T] = Generator[Call, httpx.Response, T]

# The largest sum of the old and the new value that an update sends. Proxies commonly accept bodies of 1 MiB.
_MAX_COMPARED_BYTES = 512 << 10
# Tells the server that no page follows a full one, so that it pins no revision.
_LAST_PAGE = "X-Conure-Last-Page"
# The gets that one `get_many` has in flight.
CONCURRENT_GETS = 16


def reading(revision: int | None, stale: bool, max_stale: Duration | None) -> Document:
    return {"revision": revision, "stale": stale or max_stale is not None, "max_stale": duration(max_stale)}


def get(key: Data, options: Document) -> Plan[Item | None]:
    return _item(Call("GET", target("/kv", key=key, **options)))


def touch(key: Data, ttl: Duration) -> Plan[Item | None]:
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


def add(key: Data, delta: int, low: int | None, high: int | None, ttl: Duration | None) -> Plan[int]:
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


class Deletion:
    """The batches in which a prefix is deleted."""

    def __init__(self, prefix: Data, batch_size: int | None) -> None:
        self._target = target("/kv", prefix=prefix, limit=integer(batch_size))
        self.deleted, self.has_more = 0, True

    def batch(self) -> Plan[None]:
        try:
            batch = (yield Call("DELETE", self._target, is_write=True)).json()
        except Error as error:
            if self.deleted:
                error.applied = "unknown"
            raise
        self.deleted, self.has_more = self.deleted + batch["deleted"], batch.get("more", False)


def txn(compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]) -> Plan[Result]:
    body = json.dumps({"compare": list(compare), "success": list(then), "failure": list(otherwise)})
    done = (yield Call("POST", "/txn", body.encode(), is_write=True)).json()
    return Result(done["succeeded"], done["revision"], [_op_result(it) for it in done["results"]])


def revision(prefix: Data) -> Plan[int]:
    return int((yield _first_key({"prefix": prefix})).json()["revision"])


def common_revision(key: bytes, options: Document) -> Plan[Document]:
    """Returns the options with which several keys are read at one revision. `key` is one that the user may read."""
    if options["revision"] is not None:
        return options
    response = yield _first_key({"start": key, "end": key + b"\0", **options})
    # The gets may reach other nodes, which must know where the revision is from.
    source = response.headers["x-conure-served-by"]
    return {**options, "revision": response.json()["revision"], "revision_from": source}


def _first_key(selection: Document) -> Call:
    return Call("GET", target("/kv", **selection, keys_only=True, limit=1), None, {_LAST_PAGE: "true"})


def key_list(keys: Iterable[Data]) -> list[bytes]:
    if isinstance(keys, str | bytes):
        raise TypeError("expected a list of keys; use get for a single one")
    return [to_bytes(key) for key in keys]


def page(selection: Document, limit: int, token: str | None, options: Document) -> Plan[Page]:
    """Reads the keys after the one in `token`. The prefix still applies, so a forged token reveals no other keys."""
    if operator.index(limit) < 1:
        raise Error("the limit of a page must be at least 1", "bad_parameter")
    if token:
        last = _key_of(token, to_bytes(selection["prefix"]))
        selection = {**selection, **({"end": last} if selection["reverse"] else {"start": last + b"\0"})}
    scan = Scan(selection, limit + 1, options, limit + 1)
    items: list[Item] = []
    while scan.has_more:
        items += yield from scan.page()
    return Page(items[:limit], _token_of(items[limit - 1].key) if items[limit:] else None)


def _token_of(key: bytes) -> str:
    return urlsafe_b64encode(key).decode().rstrip("=")


def _key_of(token: str, prefix: bytes) -> bytes:
    with suppress(ValueError):
        key = urlsafe_b64decode(token + "==")
        if _token_of(key) == token and key.startswith(prefix):
            return key
    raise Error("invalid token; pass the `next` of a page with the same prefix", "bad_parameter")


def usage(prefix: Data, options: Document) -> Plan[Usage]:
    total = (yield Call("GET", target("/kv", prefix=prefix, usage=True, **options))).json()
    return Usage(to_bytes(prefix), total["count"], total["bytes"])


class Scan:
    """The pages of a range, all as of `revision`, with at most `limit` keys in total."""

    def __init__(self, selection: Document, page_size: int, options: Document, limit: int | None = None) -> None:
        if limit is not None and operator.index(limit) < 0:
            raise ValueError("the limit of a scan must not be negative; omit it to read all keys")
        self._selection, self._options = selection, {**options, "limit": page_size}
        self._remaining = math.inf if limit is None else limit
        self.revision, self.has_more = 0, limit != 0

    def page(self) -> Plan[list[Item]]:
        self._options["limit"] = min(self._options["limit"], self._remaining)
        headers = {_LAST_PAGE: "true"} if self._options["limit"] == self._remaining else {}
        page = (yield Call("GET", target("/kv", **self._selection, **self._options), None, headers)).json()
        self._selection, self._options["revision"] = {"cursor": page["next"]}, None
        self._remaining -= len(page["items"])
        self.revision, self.has_more = page["revision"], bool(page["next"]) and self._remaining > 0
        return [Item(**item_fields(it)) for it in page["items"]]


class Folders:
    """The pages of the folders below a prefix, all as of one revision."""

    def __init__(self, prefix: Data, delimiter: Data, options: Document) -> None:
        self._query, self.has_more = {"prefix": prefix, "usage": True, "delimiter": delimiter, **options}, True

    def page(self) -> Plan[list[Usage]]:
        page = (yield Call("GET", target("/kv", **self._query))).json()
        self._query.update(cursor=page["next"], revision=None)
        self.has_more = bool(page["next"])
        return [Usage(bytes_field(it, "prefix"), it["count"], it["bytes"]) for it in page["common_prefixes"]]


class History:
    """The pages of a key's versions."""

    def __init__(self, key: Data) -> None:
        self._key, self.has_more = key, True
        self._next: int | None = None

    def page(self) -> Plan[list[Event]]:
        page = (yield Call("GET", target("/kv", key=self._key, history=True, revision=self._next))).json()
        self._next, self.has_more = page["next"], bool(page["next"])
        return [to_event({**it, "key": self._key}, it["kind"]) for it in page["items"]]


class Update:
    """The rounds of a read-modify-write. They share one timeout, which excludes the time in the user's function.

    The write normally requires the revision that was read. A touch changes that revision too, so after a conflict that
    has left the value as it was, a transaction compares the value instead.
    """

    def __init__(self, key: Data, ttl: Duration | None, timeout: float) -> None:
        self._key, self._ttl, self._conflicts, self._started = key, ttl, 0, 0.0
        self._old: Item | None = None
        self.scope = UNBOUNDED.within(timeout)
        self.value = b""

    def read(self) -> Plan[bool]:
        """Returns whether the key exists."""
        self._started, earlier = now(), self._old
        self._old = yield from get(self._key, {})
        self._is_unchanged = bool(earlier and self._old and earlier.value == self._old.value)
        return self._old is not None

    def apply(self, change: Callable[[Any], Data]) -> None:
        read_at = now()
        if not self._is_unchanged:
            self.value = to_bytes(change(self._old.value if self._old else None))
        change_time = now() - read_at
        self.scope, self._started = Scope(self.scope.deadline + change_time), self._started + change_time

    def write(self) -> Plan[float | None]:
        """Returns the pause before the next round, if there was a conflict."""
        try:
            if not self._old:
                yield from put(self._key, self.value, self._ttl, None, None, if_absent=True)
            elif not (self._is_unchanged and (yield from self._swap_value(self._old.value))):
                yield from put(self._key, self.value, "keep", None, self._old.revision)
            return None
        except (ConditionFailed, LeaseLost) as error:
            pause, self._conflicts = backoff(self._conflicts, 0.005), self._conflicts + 1
            # A round that the deadline cuts off would have an unknown outcome.
            if error.applied != "no" or pause + 2 * (now() - self._started) >= self.scope.time_left:
                raise
            return pause

    def _swap_value(self, old: bytes) -> Plan[bool]:
        """Returns False if the key has another value, or if the store refuses the transaction, as a KVS node does."""
        if len(old) + len(self.value) > _MAX_COMPARED_BYTES:
            return False
        compare, write = operations.value(self._key, "=", old), operations.put(self._key, self.value, ttl="keep")
        try:
            return (yield from txn([compare], [write], [])).succeeded
        except Error as error:
            if error.applied != "no" or isinstance(error, Unavailable):
                raise
            return False


def _condition(revision: int | None, absent: bool = False) -> dict[str, str]:
    headers = {"If-None-Match": "*"} if absent else {}
    return headers if revision is None else {**headers, "If-Match": f'"{revision:d}"'}


def _op_result(result: Document) -> OpResult:
    items = [result["item"]] if result.get("item") else result.get("items", [])
    incomplete = any(result.get(name) for name in ("more", "too_large", "forgotten"))
    value = int(result["value"]) if "value" in result else None
    return OpResult([Item(**item_fields(it)) for it in items], result.get("deleted", 0), incomplete, value)
