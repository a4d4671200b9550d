"""Threads for blocking I/O, so that their caller can stop waiting.

`ThreadPoolExecutor` would delay the exit of the process, and refuses work once the main thread has ended.
"""

import contextvars
import os
import queue
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

# A job returns the function that reports its result.
type _Inbox = queue.SimpleQueue[Callable[[], Callable[[], None]]]

_IDLE_TIMEOUT = 2.0

# By process, because a forked child has none of its parent's threads.
_idle: dict[int, list[_Inbox]] = {}


def submit[T](work: Callable[[], T]) -> Future[T]:
    future: Future[T] = Future()
    context = contextvars.copy_context()

    def run() -> Callable[[], None]:
        try:
            return partial(future.set_result, context.run(work))
        except BaseException as error:
            return partial(future.set_exception, error)

    if inbox := _free_thread():
        inbox.put(run)
    else:
        run()()
    return future


def start_thread(name: str, work: Callable[[], None]) -> None:
    pid = os.getpid()

    def run() -> None:
        work()
        # Under gevent, a thread outlives a fork. `threading` has then forgotten it, and would fail at its end.
        if os.getpid() != pid:
            threading.Event().wait()

    threading.Thread(target=run, name=name, daemon=True).start()


def _free_thread() -> _Inbox | None:
    """Returns None if no thread can run, as during the shutdown of the interpreter."""
    if sys.is_finalizing():
        return None
    idle = _idle.setdefault(os.getpid(), [])
    with suppress(IndexError):
        return idle.pop()
    inbox: _Inbox = queue.SimpleQueue()
    with suppress(RuntimeError):
        start_thread("conuredb", partial(_serve, inbox, idle))
        return inbox
    return None


def _serve(inbox: _Inbox, idle: list[_Inbox]) -> None:
    while True:
        try:
            report = inbox.get(timeout=_IDLE_TIMEOUT)()
        except queue.Empty:
            # This fails if a caller has just taken the thread.
            with suppress(ValueError):
                return idle.remove(inbox)
        else:
            # In this order, a caller's next call finds the thread free.
            idle.append(inbox)
            report()
            del report
