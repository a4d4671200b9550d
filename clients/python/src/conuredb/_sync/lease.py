"""Leases and locks that a thread renews."""

import math
import threading
from concurrent import futures
from contextlib import suppress
from typing import Self

from .._clock import Duration, seconds
from .._cluster import RELEASE, UNBOUNDED
from .._errors import Error
from .._lease import LEAVE_TIMEOUT, LeaseState, LockState, Wait
from .._model import Data
from .._threads import start_thread, submit
from .transport import Transport
from .watch import wait_for_change


class Lease(LeaseState):
    """A lease that is renewed until it is released or lost. A `with` block releases it."""

    def __init__(self, transport: Transport, ttl: Duration) -> None:
        super().__init__(ttl)
        self._transport = transport
        self._ended, self._releasing = threading.Event(), threading.RLock()
        self._revocation: futures.Future[Error | None] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_class: object, error: BaseException | None = None, *_: object) -> None:
        self._exit(error)

    def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until the lease is released or may be lost. Returns False if `timeout` passes first."""
        scope = UNBOUNDED.within(seconds(timeout))
        while self.held and scope.time_left > 0:
            self._ended.wait(min(scope.time_left, self._validity.time_left))
        return not self.held

    def release(self) -> None:
        """Revokes the lease, which deletes its keys. Raises `LeaseLost` if it may have ended earlier.

        After any other error, the call can be repeated.
        """
        if self._is_inherited:
            raise self._lost()
        revocation = self._start_release()
        futures.wait([revocation], timeout=None if self._was_held else LEAVE_TIMEOUT)
        if not self._was_held:
            raise self._lost()
        if error := revocation.result():
            raise error

    def _exit(self, error: BaseException | None) -> None:
        """Releases the lease without hiding an exception that is on its way, or delaying a cancellation."""
        if self._is_inherited:
            return
        if error is None:
            return self.release()
        timeout = None if self.held and isinstance(error, Exception | SystemExit) else LEAVE_TIMEOUT
        futures.wait([self._start_release()], timeout=timeout)

    def _keep_alive(self) -> None:
        try:
            while not self.wait_lost(self._renewal_pause):
                with suppress(Error):
                    self._transport.run(self._renew(), self._validity)
        finally:
            self._has_ended = True
            self._ended.set()

    def _start_renewing(self) -> None:
        start_thread("conuredb-lease", self._keep_alive)

    def _start_release(self) -> futures.Future[Error | None]:
        with self._releasing:
            self._stop_holding()
            self._ended.set()
            if not self._revocation or self._revocation.done():
                self._revocation = submit(lambda: self._transport.run(self._revoke(), RELEASE))
            return self._revocation


class Lock(Lease, LockState):
    """One acquisition of a lock or a leadership. Its `fencing_token` is greater than those of all earlier holders."""

    def __enter__(self) -> Lock:
        self._enter()
        return self

    def proclaim(self, value: Data) -> None:
        """Replaces the value that the observers of an election see."""
        self._transport.run(self._proclaim(value))

    def _acquire(self, prefix: bytes, value: Data, timeout: Duration | None) -> Lock:
        wait = Wait(timeout, self._transport.cluster.timeout)
        with wait.limiting():
            self._transport.run(wait.begin(self, prefix), wait.requests)
            try:
                self._start_renewing()
                while predecessor := self._transport.run(self._queue_up(prefix, value), wait.requests):
                    with wait.watching(self) as scope:
                        wait_for_change(self._transport, predecessor, scope)
            except BaseException:
                futures.wait([self._start_release()], timeout=LEAVE_TIMEOUT)
                raise
        return self
