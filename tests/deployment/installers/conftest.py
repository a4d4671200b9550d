"""Runs every test in its own directory, and stops its servers. ../installers.sh provides the namespaces."""

import os
from pathlib import Path

import pytest
from processes import Servers, sh


@pytest.fixture
def servers(tmp_path, monkeypatch):
    assert os.getpid() == 1, "run these tests with tests/deployment/installers.sh"
    monkeypatch.chdir(tmp_path)
    sh("ip link set lo up")
    started = Servers()
    yield started
    started.kill(*started.running)
    for log in sorted(Path().glob("*.log")):
        print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-25:], sep="\n")
