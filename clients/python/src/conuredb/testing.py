"""A temporary node for the tests of an application.

With pytest, the fixture `conure_node` is a new `TemporaryNode` for each test, `conure_db` is its client, and
`conure_async_db` an `AsyncClient`. To pass flags, define your own `conure_node` that yields a `TemporaryNode`.
"""

import json
import os
import subprocess
from weakref import WeakSet

from ._sync.client import Client

__all__ = ["TemporaryNode"]

_processes: WeakSet[subprocess.Popen[bytes]] = WeakSet()


def _close_inherited_pipes() -> None:
    """A node runs while any process has its input open, so a forked child must not keep that."""
    for process in _processes:
        if process.stdin:
            process.stdin.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_pipes)


class TemporaryNode:
    """An empty node on free local ports, run from the `conure-db` on the PATH with these further flags.

    It exits and deletes its data when it is closed, which a `with` block does, or when this process ends in any way.
    """

    url: str
    """The URL of the HTTP API."""
    etcd_url: str | None
    """The URL of the etcd API, unless a flag has disabled that."""
    client: Client

    def __init__(self, *flags: str) -> None:
        command = ["conure-db", "--temporary", *flags]
        try:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except FileNotFoundError:
            raise FileNotFoundError("cannot find conure-db; add its directory to PATH") from None
        _processes.add(self._process)
        try:
            if not (line := self._process.stdout and self._process.stdout.readline()):
                raise RuntimeError("conure-db did not start; see its error output")
            addresses = json.loads(line)
            self.url, self.etcd_url = addresses["http"], addresses["etcd"]
            self.client = Client(self.url)
        except BaseException:
            self._stop()
            raise

    def close(self) -> None:
        """Closes the client, and waits until the node has exited."""
        self.client.close()
        self._stop()

    def __enter__(self) -> TemporaryNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _stop(self) -> None:
        with self._process:
            self._process.terminate()
