"""Running programs, and waiting for conditions."""

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


def setting(name: str) -> Path:
    """Returns one of the paths that charts.sh provides."""
    return Path(os.environ[f"CHARTS_{name}"])


def sh(script: str, prefix: Sequence[str] = (), stdin: str | None = None) -> str:
    """Runs a script that must succeed, and returns its output. `prefix` is a command that runs the shell."""
    done = subprocess.run([*prefix, "bash", "-euc", script], input=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{script}: {done.stdout}{done.stderr}")
    return done.stdout


def succeeds(script: str, prefix: Sequence[str] = ()) -> bool:
    return subprocess.run([*prefix, "bash", "-euc", script], capture_output=True).returncode == 0


def start(log: Path, *command: str | Path) -> subprocess.Popen[bytes]:
    """Starts a server in the folder of its log."""
    with log.open("ab") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=log.parent)


def until[T](what: str, poll: Callable[[], T | None], timeout_s: float = 90) -> T:
    """Polls until the result is truthy and returns it. On timeout, fails with a message that names `what`."""
    deadline = time.monotonic() + timeout_s
    while not (found := poll()):
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s waiting for: {what}"
        time.sleep(0.5)
    return found
