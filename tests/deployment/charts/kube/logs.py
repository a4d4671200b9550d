"""The kubelet endpoint from which the API server reads pod logs."""

import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Logs:
    def __init__(self, certificate: tuple[Path, Path], find: Callable[[str, str], Path | None]) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                match self.path.partition("?")[0].split("/"):
                    case ["", "containerLogs", namespace, pod, _]:
                        log = find(namespace, pod)
                    case _:
                        log = None
                self.send_response(200 if log else 404)
                self.end_headers()
                self.wfile.write(log.read_bytes() if log else b"")

            def log_message(self, format: str, *args: object) -> None:
                pass

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.port: int = self._server.server_address[1]

    def start(self) -> None:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self._server.shutdown()
