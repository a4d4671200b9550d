"""The comparisons, operations and results of `Client.txn`."""

from base64 import b64encode
from dataclasses import dataclass
from typing import Literal, NewType

from ._clock import Duration
from ._model import Data, Document, Item, Ttl, duration, integer, to_bytes

Compare = NewType("Compare", Document)
Op = NewType("Op", Document)
Relation = Literal["=", "!=", "<", "<=", ">", ">="]


@dataclass(frozen=True, slots=True)
class OpResult:
    """What one operation read or deleted. If `incomplete`, read the keys again at the transaction's revision."""

    items: list[Item]
    deleted: int
    incomplete: bool
    # The sum of an add.
    value: int | None = None


@dataclass(frozen=True, slots=True)
class Result:
    """The results of `then` if the comparisons `succeeded`, and of `otherwise` if not."""

    succeeded: bool
    revision: int
    results: list[OpResult]


def exists(key: Data, expected: bool = True) -> Compare:
    return Compare({**_encode(key=key), "exists": expected})


def value(key: Data, relation: Relation, operand: Data) -> Compare:
    return Compare({**_encode(key=key, value=operand), "is": relation})


def revision(key: Data, relation: Relation, operand: int) -> Compare:
    return Compare({**_encode(key=key), "is": relation, "mod_revision": operand})


def create_revision(key: Data, relation: Relation, operand: int) -> Compare:
    return Compare({**_encode(key=key), "is": relation, "create_revision": operand})


def version(key: Data, relation: Relation, operand: int) -> Compare:
    return Compare({**_encode(key=key), "is": relation, "version": operand})


def put(key: Data, value: Data, *, ttl: Ttl = None, lease: str | None = None) -> Op:
    fields = {"op": "put", **_encode(key=key, value=value), "ttl": duration(ttl), "lease": lease}
    return Op({name: field for name, field in fields.items() if field is not None})


def add(
    key: Data, delta: int = 1, *, min: int | None = None, max: int | None = None, ttl: Duration | None = None
) -> Op:
    """Like `Client.add`. If it fails, the transaction raises and writes nothing."""
    fields = {"delta": integer(delta), "min": integer(min), "max": integer(max), "ttl": duration(ttl)}
    return Op({"op": "add", **_encode(key=key), **{name: it for name, it in fields.items() if it is not None}})


def get(key: Data) -> Op:
    return Op({"op": "get", **_encode(key=key)})


def scan(prefix: Data, *, limit: int = 1000) -> Op:
    return Op({"op": "range", **_encode(prefix=prefix), "limit": limit})


def delete(key: Data) -> Op:
    return Op({"op": "delete", **_encode(key=key)})


def delete_prefix(prefix: Data) -> Op:
    return Op({"op": "delete", **_encode(prefix=prefix)})


def _encode(**fields: Data) -> Document:
    return {f"{name}_base64": b64encode(to_bytes(data)).decode() for name, data in fields.items()}
