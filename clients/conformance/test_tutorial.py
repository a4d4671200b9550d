"""Runs the commands of docs/TUTORIAL.md, the demo's in a real terminal, and compares their output."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from nodes import BIN, HTTP, until

ROOT = Path(__file__).parents[2]
TUTORIAL = (ROOT / "docs/TUTORIAL.md").read_text()


def steps(text):
    """Yields the prompt, the command and the lines of output of each step."""
    for block in re.findall(r"^```console\n(.*?)^```", text, re.S | re.M):
        parts = re.split(r"^(\$|node\d leader>) (.*)\n", block, flags=re.M)
        for prompt, command, output in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
            yield prompt, command, [line for line in output.splitlines() if line != "…"]


class Terminal:
    def __init__(self, socket, command):
        self.socket = socket
        self.tmux("new-session", "-d", "-x", "150", "-y", "200", "sh", "-c", f"{command}; echo status $?; cat")

    def tmux(self, *args):
        return subprocess.check_output(["tmux", "-u", "-f", "/dev/null", "-S", self.socket, *args], text=True)

    def wait_for(self, pattern):
        return until(lambda: re.search(pattern, self.tmux("capture-pane", "-p"), re.S))

    def wait_for_lines(self, lines):
        self.wait_for("\n(.*\n)?".join(re.escape(line).replace(":…", r":\d+") for line in lines) + "\n")

    def enter(self, command):
        self.wait_for(r">\s*\Z")
        self.tmux("send-keys", "-l", command + "\r")


@pytest.fixture
def open_terminal(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.delenv("PYTHONPATH")  # the tutorial installs the library itself
    terminals = []

    def start(command):
        terminals.append(Terminal(f"tmux{len(terminals)}", command))
        return terminals[-1]

    yield start
    for terminal in terminals:
        print(terminal.tmux("capture-pane", "-p", ";", "kill-server").rstrip())


def test_tutorial(open_terminal):
    _, start, _ = next(steps(TUTORIAL))
    demo = open_terminal(f"{shlex.quote(str(BIN))}/{start.replace('8081', '0')}")
    text = TUTORIAL.replace("8081", demo.wait_for(r":(\d+)/ui/")[1])
    console = re.search(r"Open <(.*?)>", text)[1]
    Path("clients").symlink_to(ROOT / "clients")
    Path("buy.py").write_text(re.search(r"^```python\n(.*?)^```", text, re.S | re.M)[1])

    def wait_for_verdict(verdict):
        assert "<title>" in HTTP.get(console).text
        until(lambda: HTTP.get(console.replace("ui/", "cluster/health")).json().get("verdict") == verdict)

    for prompt, command, output in steps(text):
        if command.startswith("conure-db"):
            demo.wait_for_lines(output)
        elif command.startswith("curl -N"):
            watch = open_terminal(command)
            watch.wait_for_lines(output)
        elif prompt == "$":
            assert subprocess.check_output(command, shell=True, text=True).splitlines() == output
        else:
            if verdict := {"start 1": "degraded", "exit": "healthy"}.get(command):
                wait_for_verdict(verdict)
            demo.enter(command)
            demo.wait_for_lines([f"> {command}", *output])
    watch.wait_for('"value":"1","mod_revision":4')
    demo.wait_for("status 0")
