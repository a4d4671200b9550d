"""The remote control of a client library.

A driver is a small program on top of one library. It reads its configuration and then requests, as lines of JSON, and
answers each request with `result`, or with `error`, `applied` and `type`. Keys and values are base64, and revisions
are decimal strings. Most operations are those of the library. The others are:

* `scan` (in pages of three), `watch`, `history` and `observe` open an iterator, and `take` reads `count` items of it.
* `increment` runs `count` updates of a counter concurrently, and `burst` as many puts. It returns how many failed.
* `append` adds `value` to the end of a value with `update`. With `existing`, it creates no key.
* `usage` returns the count and the bytes, and `folders` also the prefix of each folder that ends with a colon.
* `get_many` reads the comma-separated keys in `value`. `page` returns the items and the next token.
* `delete_batches` deletes a prefix, `count` keys at a time.
* `start_node` switches to a temporary node, and returns its URLs. `stop_node` closes it.
* `add` adds the number in `value`, with a minimum of 0. `order` does that to the key and to `to` in a transaction.
  Both return text, and for a crossed bound the key and its value.
* `buy` takes 1 in `count` threads, and returns the sums.
* `mirror` opens a mirror, and sums its values in every state. `mirrored` waits for `revision` and reports on it.
* `contend` makes `count` threads or tasks take one lock, and returns how many held it at once.
* `outlast` holds a scoped lock until it is lost.
* `position` and `close_watch` apply to the last watch opened with `handle`. The latter closes it during a wait.
* `txn` compares the key's `revision`, or else the guard of the lock. It then puts the key, deletes those below it and
  scans it as a prefix; otherwise it gets the key.
* `proclaim`, `wait_lost` and `release` apply to the last lease, lock or campaign. With `canceled`, the caller of
  `release` has been canceled.
"""

import json
import os
import subprocess
import sys
from base64 import b64decode, b64encode
from collections import namedtuple
from functools import partial
from pathlib import Path

from nodes import BIN

INSTALLED = Path(os.environ["CONURE_INSTALLED"])
PYTHON = [sys.executable, Path(__file__).parent / "drivers/python.py"]
COMMANDS = {
    "python": PYTHON,
    "asyncio": [*PYTHON, "asyncio"],
    "typescript": ["node", INSTALLED / "typescript.mjs"],
    "go": [INSTALLED / "go-driver"],
    "rust": [BIN / "examples/client_driver"],
}


class Item(namedtuple("Item", "key value revision kind lease previous", defaults=["put", None, None])):
    """Comparisons ignore `time_ms` and `user`."""


class Failure(Exception):
    pass


def decode(it):
    if "key" not in it:
        return it
    key, value = b64decode(it["key"]), b64decode(it["value"])
    item = Item(key, value, it["revision"], it["kind"], it.get("lease") or None, it.get("previous"))
    item.time_ms, item.user = it.get("timeMs"), it.get("user")
    return item


class Driver:
    def __init__(self, library, servers, timeout=60, command=None, variables=(), **config):
        self.library = library
        env = {"GORACE": "halt_on_error=1", "PATH": os.environ["PATH"], "NODE_EXTRA_CA_CERTS": config.get("ca", "")}
        env.update(variables, PYTHONPATH=INSTALLED / "python")
        self.process = subprocess.Popen(
            command or COMMANDS[library], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env
        )
        print(json.dumps({"servers": servers, "timeout": timeout, **config}), file=self.process.stdin)

    def send(self, op, key=b"", value=b"", **fields):
        request = {"op": op, "key": b64encode(key).decode(), "value": b64encode(value).decode(), **fields}
        print(json.dumps(request), file=self.process.stdin, flush=True)

    def receive(self):
        response = json.loads(self.process.stdout.readline(), object_hook=decode)
        if "error" in response:
            raise Failure(response)
        return response.get("result")

    def call(self, *args, **fields):
        self.send(*args, **fields)
        return self.receive()

    def read(self, *args, count=1000, **fields):
        """Opens an iterator, and returns its first items."""
        self.call(*args, **fields)
        return self.take(count=count)

    def __getattr__(self, op):
        return partial(self.call, op)

    def close(self):
        self.process.kill()
        self.process.communicate()
        assert self.process.returncode != 66, "Go's race detector has found a data race"
