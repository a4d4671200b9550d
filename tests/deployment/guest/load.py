"""The clients of the guest's node. Usage: load.py ADDRESS"""

import os
import resource
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException

HOST, PORT = sys.argv[1], 8081
TIMEOUT = 300

# The parts `kernel` and `requests` of the node's plan.
MAX_SOCKET_MIB = 44


def request(connection: HTTPConnection, method: str, path: str, body: bytes | None = None) -> int | str:
    """Returns the status, or the name of the error."""
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        response.read()
    except (OSError, HTTPException) as error:
        connection.close()
        return type(error).__name__
    return response.status


def probe(path: str) -> bool:
    with closing(HTTPConnection(HOST, PORT, timeout=30)) as connection:
        return request(connection, "GET", path) == 200


def cgroup() -> dict[str, int]:
    with closing(HTTPConnection(HOST, 80, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/cgi-bin/memory")
        return {
            name: int(count) for name, count in map(str.split, connection.getresponse().read().decode().splitlines())
        }


def reached_limits() -> list[str]:
    with closing(HTTPConnection(HOST, PORT, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    prefix = "conuredb_http_rejected_total"
    return [line.removeprefix(prefix) for line in lines if line.startswith(prefix) and not line.endswith(" 0")]


def reused_connections(clients: int, size: int) -> Counter[int | str]:
    """Sends a body on each connection in turn, which enlarges its buffers, and then a put on all of them at once."""
    value = os.urandom(size)
    with ExitStack() as stack, ThreadPoolExecutor(clients) as executor:
        pool = [stack.enter_context(closing(HTTPConnection(HOST, PORT, timeout=TIMEOUT))) for _ in range(clients)]
        for count, connection in enumerate(pool, 1):
            # An invalid transaction is only read, which an emulator does much faster than a put.
            request(connection, "POST", "/txn", value)
            # The node would close the idle connections.
            for earlier in pool[:count] if count % (clients // 6) == 0 else []:
                request(earlier, "GET", "/livez")
        return Counter(executor.map(lambda connection: request(connection, "PUT", "/kv/file", value), pool))


def stalled_watchers(clients: int, size: int) -> Counter[int | str]:
    """Puts values that as many watchers do not read."""
    with ExitStack() as stack:
        for _ in range(clients):
            watch = stack.enter_context(socket.create_connection((HOST, PORT), TIMEOUT))
            watch.sendall(f"GET /watch?key=file HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            watch.recv(1)
        connection = stack.enter_context(closing(HTTPConnection(HOST, PORT, timeout=TIMEOUT)))
        return Counter(request(connection, "PUT", "/kv/file", os.urandom(size)) for _ in range(10))


def check(load: Callable[[int, int], Counter[int | str]], clients: int, size: int) -> bool:
    peaks: Counter[str] = Counter()
    with ThreadPoolExecutor(1) as executor:
        running = executor.submit(load, clients, size)
        while not running.done():
            peaks |= cgroup()
            time.sleep(0.5)
    answers, kills, socket_mib = running.result(), cgroup()["oom_kill"], peaks["sock"] >> 20
    print(
        f"{load.__name__}, {clients} clients, {size} bytes: {dict(answers)}; "
        f"up to {peaks['anon'] >> 20} MiB allocated and {socket_mib} MiB in sockets; {kills} kills",
        *reached_limits(),
        flush=True,
    )
    return kills == 0 and socket_mib <= MAX_SOCKET_MIB and answers[200] >= answers.total() / 4 and probe("/livez")


def main() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    deadline = time.monotonic() + TIMEOUT
    while not probe("/readyz"):
        if time.monotonic() > deadline:
            sys.exit("the node in the guest has not started")
        time.sleep(1)
    loads = [
        (reused_connections, 60, 4_000_000),
        (reused_connections, 1_000, 100_000),
        (stalled_watchers, 1_000, 50_000),
    ]
    if not all(check(*load) for load in loads):
        sys.exit("the node has exceeded its memory, or has not served")


if __name__ == "__main__":
    main()
