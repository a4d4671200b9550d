"""A mirror that a thread keeps current."""

import math
import os
import threading
import time
from collections.abc import Callable, Generator
from functools import partial

from .._clock import Duration, now, seconds
from .._cluster import Scope
from .._mirror import LOCK, Reads, Replica, Snapshot
from .._threads import start_thread
from .transport import Transport
from .watch import follow

# The time for which the first reads of a forked child wait for a server. An outage must not block them for long.
_CONTACT_TIMEOUT = 3.0


class Mirror(Reads):
    """A local copy of the keys with a prefix. Threads and forked processes may share it."""

    def __init__(self, transport: Transport, replica: Replica) -> None:
        self._transport, self._replica, self._pid = transport, replica, 0
        self._reloading_since: float | None = None
        self._updated = threading.Condition(LOCK)
        try:
            self._wait(lambda: replica.generation > 0)
        except BaseException:
            self.close()
            raise

    def wait_for(self, revision: int, timeout: Duration | None = None) -> None:
        """Waits until the mirror includes a revision. Raises `Unavailable` after `timeout`, or that of the client."""
        timeout = self._transport.cluster.timeout if timeout is None else seconds(timeout)
        if not self._wait(lambda: self._replica.revision >= revision, min(timeout, threading.TIMEOUT_MAX)):
            raise self._behind(revision)

    def changes(self) -> Generator[Snapshot]:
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

    def __enter__(self) -> Mirror:
        self._replica.check_open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self._replica.is_closed = True

    def _live(self) -> Replica:
        """Waits for the reload in a forked child, whose inherited state may be arbitrarily old."""
        with self._updated:
            replica = self._started()
            while self._reloading_since is not None:
                timeout = self._transport.cluster.timeout if replica.is_live else _CONTACT_TIMEOUT
                time_left = self._reloading_since + timeout - now()
                if time_left <= 0 or replica.is_closed or replica.error or replica.confirmed_at > -math.inf:
                    self._reloading_since = None
                else:
                    self._updated.wait(min(time_left, threading.TIMEOUT_MAX))
            return replica

    def _started(self) -> Replica:
        """Starts the thread of this process. A forked child reloads, because it may have missed many changes."""
        with LOCK:
            if self._pid != os.getpid():
                if self._pid:
                    self._replica.reload()
                    self._reloading_since = now()
                self._pid = os.getpid()
                start_thread("conuredb-mirror", partial(_run, self._transport, self._replica, self._updated, self._pid))
        return self._replica

    def _wait(self, is_reached: Callable[[], bool], timeout: float | None = None) -> bool:
        def has_ended() -> bool:
            replica = self._started()
            if is_reached():
                return True
            replica.check()
            return False

        with self._updated:
            return self._updated.wait_for(has_ended, timeout)


def _run(transport: Transport, replica: Replica, updated: threading.Condition, pid: int) -> None:
    """Keeps the replica current. Under gevent it outlives a fork, and must then leave it to the child's own thread."""

    def check() -> None:
        if os.getpid() != pid:
            raise ChildProcessError
        replica.check_open()

    while not replica.is_closed:
        try:
            for _ in follow(transport, replica, Scope(check=check)):
                with updated:
                    updated.notify_all()
        except Exception as error:
            with updated:
                updated.notify_all()
                if os.getpid() != pid:
                    return
                pause = replica.fail(error, transport.cluster)
            time.sleep(pause)
