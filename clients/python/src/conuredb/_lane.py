"""The limit on calls in flight."""

import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager


class Lane:
    """A semaphore that serves threads or tasks in order of arrival."""

    def __init__(self, width: int) -> None:
        self._free = width
        self._waiting: deque[Future[None]] = deque()
        # Reentrant, because a signal handler or a finalizer may make a call.
        self._mutex = threading.RLock()

    @contextmanager
    def ticket(self) -> Iterator[Future[None] | None]:
        """Yields a future that completes when it is the caller's turn, or None if it already is."""
        ticket: Future[None] | None = None
        with self._mutex:
            if self._free:
                self._free -= 1
            else:
                self._waiting.append(ticket := Future())
        try:
            yield ticket
        finally:
            if not (ticket and ticket.cancel()):
                self._pass_on()

    def _pass_on(self) -> None:
        with self._mutex:
            while self._waiting:
                if (ticket := self._waiting.popleft()).set_running_or_notify_cancel():
                    return ticket.set_result(None)
            self._free += 1
