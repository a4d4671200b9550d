"""The calls on keys."""

import json
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing

from ._errors import ConditionFailed, Error, LeaseLost
from ._model import Data, Document, Event, Item, duration, item_fields, target, to_bytes
from ._transport import Call, Transport, backoff
from ._watch import follow
from .txn import Compare, Op, OpResult, Result


class Keys:
    _transport: Transport

    async def get(
        self, key: Data, *, revision: int | None = None, stale: bool = False, max_stale: float | None = None
    ) -> Item | None:
        """Returns the key, or None if it does not exist. A stale read needs no leader."""
        try:
            response = await self._transport.get(target("/kv", key=key, **_reading(revision, stale, max_stale)))
        except Error as error:
            if error.code == "key_not_found":
                return None
            raise
        ttl = response.headers.get("x-conure-ttl")
        return Item(**item_fields(response.json()), ttl=int(ttl.removesuffix("ms")) / 1000 if ttl else None)

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: float | None = None,
        lease: str | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Stores a value, and returns the revision. Without `ttl` or `lease` the key becomes permanent."""
        call = Call(
            "PUT",
            target("/kv", key=key, ttl=duration(ttl), lease=lease),
            to_bytes(value),
            _condition(if_revision, if_absent),
        )
        return int((await self._transport.write(call)).headers["x-conure-revision"])

    async def put_json(
        self,
        key: Data,
        value: object,
        *,
        ttl: float | None = None,
        lease: str | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Stores a value as JSON."""
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        return await self.put(key, text, ttl=ttl, lease=lease, if_revision=if_revision, if_absent=if_absent)

    async def delete(self, key: Data, *, if_revision: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        response = await self._transport.write(Call("DELETE", target("/kv", key=key), None, _condition(if_revision)))
        return response.headers["x-conure-deleted"] != "0"

    async def delete_prefix(self, prefix: Data) -> int:
        """Deletes the keys with a prefix in one write, and returns their number."""
        return int((await self._transport.write(Call("DELETE", target("/kv", prefix=prefix)))).json()["deleted"])

    async def update(self, key: Data, change: Callable[[bytes | None], Data]) -> bytes:
        """Replaces a value with `change(old)` atomically, keeping its lease or TTL. A conflict calls `change` again."""
        conflicts = 0
        while True:
            old = await self.get(key)
            value = to_bytes(change(old.value if old else None))
            try:
                if old:
                    ttl = None if old.lease or old.ttl is None else max(old.ttl, 0.001)
                    await self.put(key, value, if_revision=old.revision, lease=old.lease, ttl=ttl)
                else:
                    await self.put(key, value, if_absent=True)
                return value
            except (ConditionFailed, LeaseLost) as error:
                if error.applied != "no":
                    raise
            await self._transport.io.sleep(backoff(conflicts, 0.005))
            conflicts += 1

    async def txn(
        self, compare: Iterable[Compare] = (), then: Iterable[Op] = (), otherwise: Iterable[Op] = ()
    ) -> Result:
        """Runs `then` if all comparisons hold, and `otherwise` if not, as one atomic write."""
        body = json.dumps({"compare": list(compare), "success": list(then), "failure": list(otherwise)})
        done = (await self._transport.write(Call("POST", "/txn", body.encode()))).json()
        return Result(done["succeeded"], done["revision"], [_op_result(it) for it in done["results"]])

    async def revision(self, prefix: Data = "") -> int:
        """Returns the revision of the store. `prefix` is any that the user may read."""
        return int(
            (await self._transport.get(target("/kv", prefix=prefix, keys_only=True, limit=1))).json()["revision"]
        )

    async def scan(
        self,
        prefix: Data = "",
        *,
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        page_size: int = 1000,
        revision: int | None = None,
        stale: bool = False,
        max_stale: float | None = None,
    ) -> AsyncGenerator[Item, None]:
        """Yields keys in order, all as of one revision. `end` is exclusive."""
        query: Document = {"prefix": prefix, "start": start, "end": end, "reverse": reverse, "keys_only": keys_only}
        while True:
            page = (
                await self._transport.get(
                    target("/kv", **query, limit=page_size, **_reading(revision, stale, max_stale))
                )
            ).json()
            for item in page["items"]:
                yield Item(**item_fields(item))
            if not page["next"]:
                return
            query, revision = {"cursor": page["next"]}, None

    async def history(self, key: Data) -> AsyncGenerator[Event, None]:
        """Yields the retained versions of a key, newest first."""
        revision = None
        while True:
            page = (await self._transport.get(target("/kv", key=key, history=True, revision=revision))).json()
            for item in page["items"]:
                yield Event(**item_fields({**item, "key": key}), kind=item["kind"])
            if not (revision := page["next"]):
                return

    async def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, from_revision: int | None = None
    ) -> AsyncGenerator[Event, None]:
        """Yields each change of a key or prefix once, from `from_revision` or from the start of the iteration."""
        async with aclosing(
            follow(self._transport, target("/watch", key=key, prefix=prefix, from_revision=from_revision))
        ) as events:
            async for event in events:
                if event:
                    yield event


def _reading(revision: int | None, stale: bool, max_stale: float | None) -> Document:
    return {"revision": revision, "stale": stale or max_stale is not None, "max_stale": duration(max_stale)}


def _condition(revision: int | None, absent: bool = False) -> dict[str, str]:
    headers = {"If-None-Match": "*"} if absent else {}
    return headers if revision is None else {**headers, "If-Match": f'"{revision:d}"'}


def _op_result(result: Document) -> OpResult:
    items = [result["item"]] if result.get("item") else result.get("items", [])
    incomplete = any(result.get(name) for name in ("more", "too_large", "forgotten"))
    return OpResult([Item(**item_fields(it)) for it in items], result.get("deleted", 0), incomplete)
