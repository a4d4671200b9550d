"""A client that writes keys sequentially through the Service and records the acknowledged ones."""

import http.client
import ssl
import threading
import time

from lightkube import Client

from kube.names import addresses

PREFIX = "written/"
# Longer than the node's write timeout, so that the node can report the outcome.
RESPONSE_TIMEOUT_S = 7.0
# A few dozen writes per second reveal every gap and leave the CPU to the cluster.
WRITE_INTERVAL_S = 0.02


class Writer(threading.Thread):
    def __init__(self, client: Client, service: str, namespace: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[str] = []
        # The longest interval between two acknowledgements, in seconds, and the time at which it ended.
        self.longest_gap = (0.0, "")
        # One line per failed write: time, key, pod address and error.
        self.failures: list[str] = []
        self._tls = tls
        self._client, self._service, self._namespace = client, service, namespace
        self._stopped = threading.Event()

    def run(self) -> None:
        connection: http.client.HTTPConnection | None = None
        number, last = 0, time.monotonic()
        while not self._stopped.wait(WRITE_INTERVAL_S):
            key = f"{PREFIX}{number:08}"
            try:
                connection = connection or self._connect(number)
                connection.request("PUT", f"/kv/{key}", body=b"x")
                response = connection.getresponse()
                reason = response.read().decode()
                if response.status != 200:
                    raise OSError(response.status, reason)
            except (OSError, http.client.HTTPException) as error:
                to = connection.host if connection else "no pod"
                self.failures.append(f"{time.strftime('%H:%M:%S')} {key} to {to}: {error!r}")
                connection = None
            else:
                self.acknowledged.append(key)
                last = self._note_gap(last)
            number += 1
        self._note_gap(last)

    def stop(self) -> None:
        self._stopped.set()
        self.join()

    def _note_gap(self, since: float) -> float:
        now = time.monotonic()
        self.longest_gap = max(self.longest_gap, (now - since, time.strftime("%H:%M:%S")))
        return now

    def _connect(self, number: int) -> http.client.HTTPConnection:
        ready = list(addresses(self._client, self._service, self._namespace))
        if not ready:
            raise OSError("no pod is ready")
        address = ready[number % len(ready)]
        if self._tls:
            return http.client.HTTPSConnection(address, 8443, timeout=RESPONSE_TIMEOUT_S, context=self._tls)
        return http.client.HTTPConnection(address, 8081, timeout=RESPONSE_TIMEOUT_S)
