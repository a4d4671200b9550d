"""Compares each library's sequential puts with the same loop on its bare HTTP library, in alternating rounds."""

import tempfile
from contextlib import closing
from pathlib import Path
from statistics import median

from driver import Driver
from nodes import running

ROUNDS, WARM_UP_ROUNDS, PUTS = 31, 10, 100

with tempfile.TemporaryDirectory() as directory, running(Path(directory)) as cluster:
    for library in "python", "asyncio", "typescript", "go":
        with closing(Driver(library, cluster.urls)) as db:
            rounds = [
                [db.time_puts(value=b"v" * 256, count=PUTS, bare=bare) for bare in (True, False)]
                for _ in range(WARM_UP_ROUNDS + ROUNDS)
            ][WARM_UP_ROUNDS:]
        ratio, rate = median(bare / own for bare, own in rounds), median(PUTS / bare for bare, _ in rounds)
        print(f"{library}: {ratio:.2f} of {rate:.0f} puts/s")
