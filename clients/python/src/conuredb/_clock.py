"""The clock of all timeouts and leases. It keeps running while a test freezes time, as the server's does."""

import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial

Duration = float | timedelta

# freezegun replaces `time.monotonic` under every name that a module has for it, but not inside of a `partial`.
now: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if hasattr(time, "clock_gettime") else partial(time.monotonic)
)


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
