"""Clients that use the Service, never retry, and record what was acknowledged and what failed."""

import http.client
import socket
import ssl
import threading
import time
import uuid

import grpc

PREFIX = "written/"
# Longer than the node's write timeout, so that the node can report the outcome.
RESPONSE_TIMEOUT_S = 7.0
# A few dozen requests per second reveal every gap and leave the CPU to the cluster.
WRITE_INTERVAL_S = 0.05


class Writer:
    """Two clients that write and read keys. One opens a connection for each key, and the other keeps its connection.

    With `uses_etcd`, a third one writes through etcd's API.
    """

    def __init__(self, host: str, token: str, tls: ssl.SSLContext | None = None, uses_etcd: bool = False) -> None:
        self.acknowledged: list[str] = []
        # One line per failed request: time, key and error.
        self.failures: list[str] = []
        self._host, self._tls = host, tls
        self._headers = {"authorization": f"Bearer {token}"} if token else {}
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=[keeps], daemon=True) for keeps in [False, True]]
        if uses_etcd:
            self._threads.append(threading.Thread(target=self._run_etcd, daemon=True))
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _run(self, keeps_connection: bool) -> None:
        connection = self._connect()
        while not self._stopped.wait(WRITE_INTERVAL_S):
            key = f"{PREFIX}{'kept' if keeps_connection else 'new'}/{uuid.uuid4().hex}"
            try:
                _send(connection, "PUT", key, b"x", self._headers)
                self.acknowledged.append(key)
                _send(connection, "GET", key, None, self._headers)
            except (OSError, http.client.HTTPException) as error:
                self.failures.append(f"{time.strftime('%H:%M:%S')} {key}: {error!r}")
                connection.close()
            if not keeps_connection:
                connection.close()

    def _run_etcd(self) -> None:
        # The Service has one address, and the system's resolver knows it.
        with grpc.insecure_channel(f"{socket.gethostbyname(self._host)}:2379") as channel:
            put: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/etcdserverpb.KV/Put")
            while not self._stopped.wait(WRITE_INTERVAL_S):
                key = f"{PREFIX}etcd/{uuid.uuid4().hex}"
                try:
                    # A `PutRequest` whose only field is the key.
                    put(
                        bytes([0x0A, len(key)]) + key.encode(),
                        timeout=RESPONSE_TIMEOUT_S,
                        metadata=tuple(self._headers.items()),
                    )
                    self.acknowledged.append(key)
                except grpc.RpcError as error:
                    self.failures.append(f"{time.strftime('%H:%M:%S')} {key}: {error!r}")

    def _connect(self) -> http.client.HTTPConnection:
        """Returns a connection that opens whenever a request finds it closed."""
        if self._tls:
            return http.client.HTTPSConnection(self._host, 8443, timeout=RESPONSE_TIMEOUT_S, context=self._tls)
        return http.client.HTTPConnection(self._host, 8081, timeout=RESPONSE_TIMEOUT_S)


def _send(
    connection: http.client.HTTPConnection, method: str, key: str, body: bytes | None, headers: dict[str, str]
) -> None:
    connection.request(method, f"/kv/{key}", body=body, headers=headers)
    response = connection.getresponse()
    text = response.read().decode()
    if response.status != 200:
        raise OSError(response.status, f"{method}: {text}")
