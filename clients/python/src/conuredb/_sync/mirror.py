"""A mirror that a thread keeps current."""

import math
import os
import threading
import time
from collections.abc import Callable, Generator

from .._cluster import Scope
from .._mirror import LOCK, Reads, Replica, Snapshot
from .transport import Transport
from .watch import follow

# The longest time for which the first reads of a forked child wait for its mirror. An outage must not block them.
_CATCH_UP_TIMEOUT = 3.0


class Mirror(Reads):
    """A local copy of the keys with a prefix. Threads and forked processes may share it."""

    def __init__(self, transport: Transport, replica: Replica) -> None:
        self._transport, self._replica, self._pid = transport, replica, 0
        self._catch_up_deadline = 0.0
        self._updated = threading.Condition(LOCK)
        try:
            self._wait(lambda: replica.generation > 0)
        except BaseException:
            self.close()
            raise

    def wait_for(self, revision: int, timeout: float | None = None) -> None:
        """Waits until the mirror includes a revision. Raises `Unavailable` after `timeout`, or that of the client."""
        timeout = self._transport.cluster.timeout if timeout is None else timeout
        if not self._wait(lambda: self._replica.revision >= revision, min(timeout, threading.TIMEOUT_MAX)):
            raise self._behind(revision)

    def changes(self) -> Generator[Snapshot, None, None]:
        """Yields the current state, and again after each change until `close`. A slow reader skips states."""
        replica, seen = self._live(), 0

        def has_news() -> bool:
            return replica.is_closed or replica.generation > seen

        while self._wait(has_news) and not replica.is_closed:
            with LOCK:
                seen, snapshot = replica.generation, replica.snapshot()
            yield snapshot

    def close(self) -> None:
        with self._updated:
            self._replica.is_closed = True
            self._updated.notify_all()

    def __enter__(self) -> "Mirror":
        self._replica.check_open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self._replica.is_closed = True

    def _live(self) -> Replica:
        """Waits briefly in a forked child, whose inherited state may be arbitrarily old."""
        with self._updated:
            replica = self._started()
            if self._catch_up_deadline:
                time_left = self._catch_up_deadline - time.monotonic()
                self._updated.wait_for(lambda: replica.is_closed or replica.confirmed_at > -math.inf, time_left)
                self._catch_up_deadline = 0.0
            return replica

    def _started(self) -> Replica:
        """Starts the thread of this process. A forked child resumes from the state that it has inherited."""
        with LOCK:
            if self._pid != os.getpid():
                if self._pid:
                    self._catch_up_deadline = time.monotonic() + _CATCH_UP_TIMEOUT
                self._pid, self._replica.confirmed_at = os.getpid(), -math.inf
                args = self._transport, self._replica, self._updated
                threading.Thread(target=_run, args=args, name="conuredb-mirror", daemon=True).start()
        return self._replica

    def _wait(self, is_reached: Callable[[], bool], timeout: float | None = None) -> bool:
        replica = self._started()

        def has_ended() -> bool:
            if is_reached():
                return True
            replica.check()
            return False

        with self._updated:
            return self._updated.wait_for(has_ended, timeout)


def _run(transport: Transport, replica: Replica, updated: threading.Condition) -> None:
    while not replica.is_closed:
        try:
            for _ in follow(transport, replica, Scope(check=replica.check_open)):
                with updated:
                    updated.notify_all()
        except Exception as error:
            with updated:
                pause = replica.fail(error, transport.cluster)
                updated.notify_all()
            time.sleep(pause)
