"""Commands, servers and waiting."""

import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

TIMEOUT_S = 120


def sh(script: str) -> str:
    """Runs a script that must succeed, and returns its output."""
    done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def until(condition: Callable[[], object]) -> None:
    """Waits until the condition is true and fails no assertion."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            assert condition()
            return
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


class Servers:
    """The background processes of a test, by name. Each logs to NAME.log."""

    def __init__(self) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: str) -> subprocess.Popen[bytes]:
        with Path(f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(shlex.split(command), stdout=log, stderr=log)
        return self.running[name]

    def kill(self, *names: str) -> None:
        for name in names:
            process = self.running.pop(name)
            process.kill()
            process.wait()
