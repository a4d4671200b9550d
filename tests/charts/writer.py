"""A client that writes one key after the other through the Service, and remembers what was acknowledged."""

import http.client
import ssl
import threading
import time

from lightkube import Client

from kube.names import addresses

PREFIX = "written/"
# More than a node waits for the outcome of a write, so that it can say what became of it.
ANSWER_LIMIT_S = 7.0
# A few dozen writes a second show each gap, and leave the machine to the cluster.
PAUSE_S = 0.02


class Writer(threading.Thread):
    def __init__(self, client: Client, service: str, namespace: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[str] = []
        # The most seconds from one acknowledgement to the next, and when they ended.
        self.longest_gap = (0.0, "")
        # When what went wrong, with which pod.
        self.failures: list[str] = []
        self._tls = tls
        self._client, self._service, self._namespace = client, service, namespace
        self._is_over = threading.Event()

    def run(self) -> None:
        connection: http.client.HTTPConnection | None = None
        number, last = 0, time.monotonic()
        while not self._is_over.wait(PAUSE_S):
            key = f"{PREFIX}{number:08}"
            try:
                connection = connection or self._connect(number)
                connection.request("PUT", f"/kv/{key}", body=b"x")
                answer = connection.getresponse()
                reason = answer.read().decode()
                if answer.status != 200:
                    raise OSError(answer.status, reason)
            except (OSError, http.client.HTTPException) as error:
                to = connection.host if connection else "nobody"
                self.failures.append(f"{time.strftime('%H:%M:%S')} {key} to {to}: {error!r}")
                connection = None
            else:
                self.acknowledged.append(key)
                last = self._note_gap(last)
            number += 1
        self._note_gap(last)

    def stop(self) -> None:
        self._is_over.set()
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
            return http.client.HTTPSConnection(address, 8443, timeout=ANSWER_LIMIT_S, context=self._tls)
        return http.client.HTTPConnection(address, 8081, timeout=ANSWER_LIMIT_S)
