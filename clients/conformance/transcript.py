"""Runs the `console` blocks of a page as they are written, in one shell at a terminal.

The shell has a network of its own, so the page's fixed ports are free. The lines after a command must appear in its
output, in their order. `…` matches any text, and times, IDs, amounts and revisions match any other.
"""

import os
import pty
import re
import shutil
import subprocess
import sys
import termios
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
NAMESPACES = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
START_LOOPBACK = "import fcntl, socket, struct; fcntl.ioctl(socket.socket(), 0x8914, struct.pack('16sH22x', b'lo', 9))"
VARYING = re.compile(
    r"""\d{4}-\d\d-\d\dT[\d:.]+Z  # a time
    | [\d.]+\ ?(bytes|B|KiB|MiB|ms|min|s|%)(?!\w)  # an amount
    | \b[\da-f]{8,}(-[\da-f]+)*\b  # an ID
    | (?<=revision\ )\d+ | (?<=revisions\ )\d+\ to\ \d+ | (?<=was\ )\d+ | (?<=ms=)\d+ | (?<![\d.])\d+\.\d+(?![\d.])""",
    re.VERBOSE,
)
TIMEOUT = 120


def sections(page):
    """Returns the examples under each heading that has any. An example is a list of commands with their output."""
    found, heading = {}, None
    for title, block in re.findall(r"^#+ ([^\n]*)|^```console\n(.*?)^```", (ROOT / page).read_text(), re.S | re.M):
        heading = title or heading
        if block:
            parts = re.split(r"^\$ (.*)\n", block, flags=re.M)
            found.setdefault(heading, []).append(list(zip(parts[1::2], parts[2::2], strict=True)))
    return found


def normalize(line):
    return VARYING.sub("#", " ".join(line.split()))


def matches(expected, output):
    def pattern(line):
        return ".*".join(map(re.escape, normalize(line).split("…")))

    lines = map(normalize, output.splitlines())
    wanted = [pattern(line) for line in expected.splitlines() if line]
    return all(any(re.fullmatch(it, line) for line in lines) for it in wanted)


class Transcript:
    def __init__(self, page, directory):
        if not shutil.which("unshare") or subprocess.run([*NAMESPACES, "true"]).returncode:
            pytest.skip("needs user and network namespaces")
        self.remaining = sections(page)
        (directory / "deploy").symlink_to(ROOT / "deploy")
        self.terminal, device = pty.openpty()
        termios.tcsetwinsize(device, (50, 200))
        env = {"PATH": os.environ["PATH"], "HOME": directory, "NO_COLOR": "1"}
        self.shell = subprocess.Popen(
            [*NAMESPACES, "bash"], cwd=directory, env=env, stdin=subprocess.PIPE, stdout=device, stderr=device
        )
        os.close(device)
        self.do(f'{sys.executable} -c "{START_LOOPBACK}"')

    def attempt(self, command):
        self.shell.stdin.write(f'{{ {command}\n}} </dev/null; echo "[ended with $?]"\n'.encode())
        self.shell.stdin.flush()
        output = b""
        while not (end := re.search(rb"\[ended with (\d+)]\r\n", output)):
            output += os.read(self.terminal, 65536)
        return int(end[1]), re.sub(r"\x1b\[[\d;]*[A-Za-z]", "", output[: end.start()].decode())

    def do(self, command, expected="", may_fail=False):
        """Repeats a command until it has the expected result, as a reader does while nodes start."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            status, output = self.attempt(command)
            if matches(expected, output) and (status == 0 or may_fail):
                return print(f"$ {command}\n{output}")
            assert time.monotonic() < deadline, f"$ {command}\n{output}ended with {status}; expected:\n{expected}"
            time.sleep(0.2)

    def run(self, heading, before=None):
        """Runs the next example under a heading. `before` maps the start of a command to one that precedes it."""
        for command, expected in self.remaining[heading].pop(0):
            for start, preparation in (before or {}).items():
                if command.startswith(start):
                    self.do(preparation)
            self.do(command, expected, may_fail=bool(re.search(r"^(error|warning|No quorum|Degraded)", expected, re.M)))

    def stop_all(self):
        self.do("kill -9 $(jobs -p) 2>/dev/null; wait 2>/dev/null")

    def close(self):
        self.shell.kill()
        self.shell.communicate()
        os.close(self.terminal)
