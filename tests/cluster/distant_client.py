"""Checks that the sockets of a small node grow for a distant client, also beside idle connections.

Usage, in a network namespace of its own: distant_client.py DIR, where DIR contains conure-db.
"""

import fcntl
import os
import re
import resource
import select
import struct
import subprocess
import sys
import tempfile
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from threading import Thread

ONE_WAY_DELAY = 0.05
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001

# A buffer of this size lets 5 MB/s pass. The buffers start at 16 KiB.
MIN_BUFFER_BYTES = 1 << 20


def mirror(device: int) -> None:
    """Returns each packet after the delay, with its addresses swapped. So 192.0.2.2 is this machine, far away."""
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], timeout)[0] and (packet := os.read(device, 1 << 16))[0] >> 4 == 4:
            packets.append(
                (time.monotonic() + ONE_WAY_DELAY, packet[:12] + packet[16:20] + packet[12:16] + packet[20:])
            )
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


def request(connection: HTTPConnection, method: str, path: str, body: bytes | None = None) -> int:
    connection.request(method, path, body)
    response = connection.getresponse()
    response.read()
    return response.status


def largest_buffer(field: str, method: str, body: bytes | None) -> int:
    """Returns the largest size that the node's buffer with this name in `ss` has during a distant request."""
    sizes = [0]
    with closing(HTTPConnection("192.0.2.2", 8081, timeout=120)) as connection, ThreadPoolExecutor(1) as executor:
        status = executor.submit(request, connection, method, "/kv/file", body)
        while not status.done():
            listing = subprocess.check_output(["ss", "-tmnH", "src", "192.0.2.1:8081"], text=True)
            sizes += map(int, re.findall(rf",{field}(\d+)", listing))
            time.sleep(0.05)
        if status.result() != 200:
            sys.exit(f"{method} has failed with {status.result()}")
    return max(sizes)


def main() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"far", TUN_WITHOUT_HEADER))
    commands = "link set lo up\naddress add 192.0.2.1/24 dev far\nlink set far txqueuelen 20000 up\n"
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    Thread(target=mirror, args=[device], daemon=True).start()
    with ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory())
        flags = ["--data-dir", data, "--http-addr", "0.0.0.0:8081", "--memory-bytes", "256MiB", "--log-level", "error"]
        command = [f"{sys.argv[1]}/conure-db", *flags]
        stack.callback(stack.enter_context(subprocess.Popen(command, env={"CONURE_OPEN": "true"})).kill)
        ready = "curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:8081/readyz"
        subprocess.run(ready.split(), check=True, capture_output=True)
        for _ in range(2_200):
            request(stack.enter_context(closing(HTTPConnection("127.0.0.1", 8081))), "GET", "/livez")
        sizes = largest_buffer("rb", "PUT", os.urandom(8 << 20)), largest_buffer("tb", "GET", None)
    print(f"the receive buffer has grown to {sizes[0]} bytes, and the send buffer to {sizes[1]}")
    if min(sizes) < MIN_BUFFER_BYTES:
        sys.exit("a buffer is too small for the distant client")


if __name__ == "__main__":
    main()
