"""What the shell writes: no value controls a terminal, and files are private."""

import contextlib
import json
import os
import pty
import subprocess

import pytest

from nodes import HTTP

CONTROLS = "\x1b]0;title\x07\x9b2J\x7f\u202e"
pytestmark = pytest.mark.direct


def on_terminal(command):
    controller, terminal = pty.openpty()
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=terminal, stderr=subprocess.DEVNULL):
        os.close(terminal)
        output = b""
        # Reading fails once the program has closed the terminal.
        with contextlib.suppress(OSError):
            while chunk := os.read(controller, 4096):
                output += chunk
    os.close(controller)
    return output.decode(errors="replace")


@pytest.fixture
def shell(cluster):
    HTTP.put(f"{cluster.urls[0]}/kv/controls", content=CONTROLS.encode()).raise_for_status()
    return ["conuresh", "--server", cluster.urls[0]]


def test_no_output_format_controls_a_terminal(shell):
    exports = [f"export --prefix controls --format {name} -" for name in ("jsonl", "json", "csv", "tsv")]
    for command in "get controls", "-o json get controls", "-o json scan controls", *exports:
        output = on_terminal([*shell, *command.split()])
        assert output and not set(output) & set("\x1b\x07\x9b\x7f\u202e"), (command, output)
    assert "\x1b" not in on_terminal([*shell, "get", "controls", "--out", "/dev/stdout"])
    assert on_terminal([*shell, "backup", "-"]) == ""


def test_pipes_and_private_files_get_the_exact_value(shell, tmp_path):
    assert json.loads(subprocess.check_output([*shell, "-o", "json", "get", "controls"]))["value"] == CONTROLS
    subprocess.run([*shell, "get", "controls", "--out", tmp_path / "value"], check=True, umask=0o022)
    assert (tmp_path / "value").read_bytes() == CONTROLS.encode()
    assert (tmp_path / "value").stat().st_mode & 0o777 == 0o600
