"""Records, and their representation in the HTTP API."""

import builtins
import json
import math
import operator
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal
from urllib.parse import quote_from_bytes

from ._clock import Duration, seconds

Data = bytes | str
Document = dict[str, Any]
Ttl = Duration | Literal["keep"] | None


@dataclass(frozen=True, slots=True)
class Item:
    """A key and its value. `revision` is that of its last write. `get` and `touch` report `ttl`, the time left."""

    key: bytes
    value: bytes
    revision: int
    create_revision: int
    version: int
    lease: str | None = None
    ttl: float | None = None
    time_ms: int | None = field(default=None, kw_only=True, compare=False)
    """The time of its last write in milliseconds since the Unix epoch, if the store has recorded it."""
    user: str | None = field(default=None, kw_only=True, compare=False)
    """The user who made that write."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True)
class Event(Item):
    """A change of a key. Unless it is a put, only `key`, `revision`, `time_ms`, `user` and `previous` are set."""

    kind: Literal["put", "delete", "expire"] = "put"
    previous: Item | None = None
    """The key before the change, if it existed and the watch has `previous=True`."""


@dataclass(frozen=True, slots=True)
class Page:
    """Consecutive keys of a prefix. `next` is the token of the following page, or None on the last one.

    Iterating over a page yields its items.
    """

    items: list[Item]
    next: str | None

    def __iter__(self) -> Iterator[Item]:
        return iter(self.items)


@dataclass(frozen=True, slots=True)
class Usage:
    """The number of keys with a prefix, and the length of those keys and their values."""

    prefix: builtins.bytes
    count: int
    bytes: int


def bytes_field(document: Document, name: str) -> bytes:
    return to_bytes(document[name]) if name in document else b64decode(document.get(f"{name}_base64", ""))


def to_event(document: Document, kind: Literal["put", "delete", "expire"]) -> Event:
    fields, old = item_fields(document), document.get("previous")
    return Event(**fields, kind=kind, previous=Item(**item_fields({**old, "key": fields["key"]})) if old else None)


def item_fields(document: Document) -> Document:
    return {
        "key": bytes_field(document, "key"),
        "value": bytes_field(document, "value"),
        "revision": document.get("mod_revision") or document["revision"],
        "create_revision": document.get("create_revision", 0),
        "version": document.get("version", 0),
        "lease": document.get("lease"),
        "time_ms": document.get("time_ms"),
        "user": document.get("user"),
    }


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"expected bytes or str, got {type(data).__name__}; convert it, or use put_json")


def duration(length: Ttl) -> str | None:
    return length if length is None or isinstance(length, str) else f"{math.ceil(seconds(length) * 1000)}ms"


def integer(number: int | None) -> str | None:
    """Raises `TypeError` for a fraction, which `int` would round."""
    return None if number is None else f"{operator.index(number):d}"


def target(path: str, **query: Data | int | None) -> str:
    """Builds a request target. Parameters that are None or False are omitted."""
    pairs = (
        f"{name}={int(value) if isinstance(value, int) else quote_from_bytes(to_bytes(value))}"
        for name, value in query.items()
        if value is not None and value is not False
    )
    return f"{path}?{'&'.join(pairs)}"
