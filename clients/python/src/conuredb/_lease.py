"""Leases, and the queue of locks and elections (docs/design/clients.md), without I/O."""

import math
import os
import re
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from . import _calls, txn
from ._calls import Plan
from ._clock import Duration, now, seconds
from ._cluster import UNBOUNDED, Call, Scope, backoff
from ._errors import Error, LeaseLost, Unavailable
from ._model import Data, Document, Item, duration, target, to_bytes
from ._watch import Cursor

# The time for which a caller that gives up waits for its release, which then continues in the background.
LEAVE_TIMEOUT = 0.5

# The holder gives up early, to allow for clock drift and for the time that it needs to stop.
_TRUSTED_SHARE = 0.9
# The time that even a shorter timeout leaves for taking a free lock.
_MIN_JOIN_TIMEOUT = 1.0
_LEASE_ID = re.compile(rb"-?[0-9a-fA-F]{1,16}")


class LeaseState:
    id: str

    def __init__(self, ttl: Duration) -> None:
        self._ttl, self._pid = seconds(ttl), os.getpid()
        # When the last successful renewal was sent. The server starts counting later.
        self._renewed = now()
        self._has_ended = self._may_be_revoked = self._is_revoked = False
        # Whether the lease was held until its first release.
        self._was_held: bool | None = None
        self._lock_key: bytes | None = None

    @property
    def held(self) -> bool:
        """Whether the lease is certainly alive, unless someone has revoked it since its last renewal."""
        if self._validity.time_left <= 0 or self._is_inherited:
            self._has_ended = True
        return not self._has_ended

    @property
    def _is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def _validity(self) -> Scope:
        return Scope(self._renewed + _TRUSTED_SHARE * self._ttl, self._check_held)

    @property
    def _renewal_pause(self) -> float:
        return max(self._renewed + self._ttl / 3 - now(), backoff(1))

    def _lost(self) -> LeaseLost:
        cause = "belongs to the parent process" if self._is_inherited else "has ended, or could not be renewed in time"
        return LeaseLost(f"lease {self.id} {cause}", "lease_lost")

    def _check_held(self) -> None:
        if not self.held:
            raise self._lost()

    def _grant(self) -> Plan[None]:
        self.id = (yield Call("POST", target("/leases", ttl=duration(self._ttl)), is_write=True)).json()["id"]
        # A failover or the wait for a connection may have used up the time.
        if now() - self._renewed > self._ttl / 3:
            yield from self._renew()

    def _renew(self) -> Plan[None]:
        sent, timeout = now(), min(7, self._ttl / 4)
        try:
            yield Call("POST", f"/leases/{self.id}/keepalive", lane="keepalive", idle_timeout=timeout)
            # Deleting the key of a lock also passes the lock on.
            if self._lock_key:
                yield Call("GET", target("/kv", key=self._lock_key), lane="keepalive", idle_timeout=timeout)
        except Error as error:
            if error.code in ("lease_not_found", "key_not_found", "closed"):
                self._has_ended = True
            raise
        self._renewed = sent

    def _stop_holding(self) -> None:
        if self._was_held is None:
            self._was_held = self.held
        self._has_ended = True

    def _revoke(self) -> Plan[Error | None]:
        """Returns the error of a revocation that can be repeated."""
        try:
            if not (self._is_revoked or self._is_inherited):
                response = yield Call("DELETE", f"/leases/{self.id}", lane="release", is_write=True)
                if self._lock_key and not (yield from _was_deleted(self._lock_key, response.json())):
                    self._was_held = False
        except LeaseLost:
            self._was_held = self._was_held and self._may_be_revoked
        except Error as error:
            self._may_be_revoked |= error.applied != "no"
            return error
        self._is_revoked = True
        return None


class LockState(LeaseState):
    key: bytes
    fencing_token: int = 0

    def __init__(self, ttl: Duration) -> None:
        super().__init__(ttl)
        self._entry = threading.Lock()

    @property
    def guard(self) -> txn.Compare:
        """A comparison for `txn` that holds only as long as the lock does."""
        return txn.create_revision(self.key, "=", self.fencing_token)

    def _enter(self) -> None:
        if not self._entry.acquire(blocking=False):
            raise RuntimeError("this lock object was entered before; call `lock` for each `with` block")
        self._check_held()

    def _proclaim(self, value: Data) -> Plan[None]:
        if not (yield from _calls.txn([self.guard], [txn.put(self.key, value, lease=self.id)], [])).succeeded:
            raise self._lost()

    def _queue_up(self, prefix: bytes, value: Data) -> Plan[Cursor | None]:
        """Joins the queue once. Returns the watch of the predecessor, or None at the head."""
        self._check_held()
        if not self._lock_key:
            self.key = prefix + self.id.encode()
            self.fencing_token = yield from _calls.put(self.key, value, None, self.id, None, True)
            self._lock_key = self.key
        queue, revision = yield from read_queue(prefix)
        keys = [it.key for it in queue]
        if self.key not in keys or not self.held:
            raise self._lost()
        return None if keys[0] == self.key else Cursor(keys[keys.index(self.key) - 1], None, revision + 1)


class LockUnavailable(Unavailable, TimeoutError):
    """The timeout of a lock has passed during an outage."""


class Wait:
    """The limits on the acquisition of a lock: `scope` for the wait in the queue, and `requests` for all else."""

    def __init__(self, timeout: Duration | None, call_timeout: float) -> None:
        timeout = math.inf if timeout is None else seconds(timeout)
        self.is_try, self.scope, self._call_timeout = timeout <= 0, UNBOUNDED.within(timeout), call_timeout
        self.requests = UNBOUNDED.within(call_timeout if self.is_try else max(timeout, _MIN_JOIN_TIMEOUT))

    def check(self) -> None:
        if self.scope.time_left <= 0:
            raise TimeoutError("timed out waiting for the lock") from None

    @contextmanager
    def limiting(self) -> Iterator[None]:
        try:
            yield
        except Unavailable as error:
            if self.is_try or self.scope.time_left >= self._call_timeout:
                raise
            raise LockUnavailable(f"timed out waiting for the lock: {error.args[0]}", error.code) from error

    @contextmanager
    def watching(self, lock: LockState) -> Iterator[Scope]:
        self.check()
        try:
            yield Scope(self.scope.deadline, lock._check_held)
        except Unavailable:
            self.check()
            raise

    def begin(self, lock: LockState, prefix: bytes) -> Plan[None]:
        # Without this read, the keys of callers who are about to give up could keep a free lock from all of them.
        if self.is_try and (yield from read_queue(prefix))[0]:
            self.check()
        yield from lock._grant()


def _was_deleted(key: bytes, revocation: Document) -> Plan[bool]:
    """Returns whether a revocation deleted `key`. Its count does not tell, because the lease may have other keys."""
    try:
        yield Call("GET", target("/kv", key=key, revision=revocation["revision"] - 1), lane="release")
    except Error as error:
        if error.code == "key_not_found":
            return False
    return bool(revocation["deleted"])


def lock_prefix(name: Data) -> bytes:
    return b"lock/%b/" % to_bytes(name)


def election_prefix(name: Data) -> bytes:
    return b"election/%b/" % to_bytes(name)


def read_queue(prefix: bytes) -> Plan[tuple[list[Item], int]]:
    """Returns the holder and the waiters in order, and the revision at which they were read."""
    scan = _calls.Scan({"prefix": prefix}, 1000, {})
    queue: list[Item] = []
    while scan.has_more:
        page = yield from scan.page()
        queue += (it for it in page if _LEASE_ID.fullmatch(it.key, len(prefix)))
    return sorted(queue, key=lambda it: it.create_revision), scan.revision


class Election:
    """The leaders that an observer has yet to see."""

    def __init__(self, name: Data) -> None:
        self.leaders: deque[Item | None] = deque()
        self._prefix = election_prefix(name)
        self._last: list[Item] | None = None

    def read(self) -> Plan[Cursor]:
        """Records any new leader, and returns the watch of the next change."""
        queue, revision = yield from read_queue(self._prefix)
        if queue[:1] != self._last:
            self._last = queue[:1]
            self.leaders.append(queue[0] if queue else None)
        return Cursor(None, self._prefix, revision + 1)
