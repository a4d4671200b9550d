"""Watches that resume without a gap or a duplicate."""

import json
import time
from collections.abc import AsyncGenerator, AsyncIterator

import httpx

from ._errors import AccessDenied, Unavailable, from_response
from ._model import Document, Event, item_fields
from ._transport import Call, Transport, backoff

# The server sends a heartbeat every 15 s.
_IDLE_TIMEOUT = 40.0


async def follow(
    transport: Transport, target: str, idle_timeout: float = _IDLE_TIMEOUT
) -> AsyncGenerator[Event | None, None]:
    """Yields each event, and None whenever the server only reports the position, as it does on each connection."""
    # A watch resumes at the start of a revision, so the events that were delivered since `position` arrive again.
    position, delivered, failures = "", 0, 0
    while True:
        headers = {"Last-Event-ID": position} if position else {}
        server, response = await transport.send(Call("GET", target, None, headers, True, idle_timeout))
        received, opened = 0, time.monotonic()
        try:
            with server.probed(response.extensions["network_stream"]):
                async for block in _blocks(transport.io.chunks(response)):
                    if block.get("event") == "error":
                        raise from_response(server.url, 0, block["data"].encode())
                    if "data" not in block:
                        yield None
                    elif (received := received + 1) > delivered:
                        delivered += 1
                        yield Event(**item_fields(json.loads(block["data"])), kind=block["event"])
                    if block.get("id", position) != position:
                        position, delivered, received = block["id"], 0, 0
        except httpx.ReadTimeout:
            continue
        except (httpx.RequestError, OSError, Unavailable, AccessDenied):
            pass  # The next request logs in again, or reports a lasting cause.
        finally:
            await transport.io.discard(response)
        # The position of a KVS node names that node, and is valid only there.
        if "." not in position:
            transport.leave(server)
        failures = failures + 1 if time.monotonic() - opened < 1 else 0
        await transport.io.sleep(backoff(failures))


async def _blocks(chunks: AsyncIterator[bytes]) -> AsyncIterator[Document]:
    """Parses server-sent events. `iter_lines` of httpx would also split at the Unicode line separators in a value."""
    line = bytearray()
    block: Document = {}
    async for chunk in chunks:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            if text := (line + end).decode():
                name, _, value = text.partition(": ")
                block[name] = value
            else:
                yield block
                block = {}
            line.clear()
        line += rest
