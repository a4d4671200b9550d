"""Real nodes, nginx, and a proxy that breaks connections."""

import contextlib
import os
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path

import httpx

BIN = Path(os.environ["CONURE_BIN"])
ADMIN_TOKEN = "an-admin-token-for-tests"
HTTP = httpx.Client(
    headers={"Authorization": f"Bearer {ADMIN_TOKEN}"},
    timeout=60,
    trust_env=False,
    limits=httpx.Limits(max_keepalive_connections=0),
)

# Outgoing connections use 127.0.0.1, so on an address of its own a port stays free while its node is down.
HOST = socket.inet_ntoa((0x7F010000 + os.getpid()).to_bytes(4, "big"))
used_ports = set()


def free_address():
    with socket.create_server((HOST, 0)) as listener:
        port = listener.getsockname()[1]
    if port in used_ports:
        return free_address()
    used_ports.add(port)
    return f"{HOST}:{port}"


def until(check):
    """Waits for a true result. It has its own limit, because a test's timeout cannot end a thread."""
    deadline = time.monotonic() + 240
    while time.monotonic() < deadline:
        with contextlib.suppress(httpx.HTTPError):
            if result := check():
                return result
        time.sleep(0.02)
    raise TimeoutError


class Node:
    def __init__(self, directory, name):
        self.directory, self.name = directory, name
        self.http, self.https, self.raft, self.etcd = (free_address() for _ in range(4))
        self.url, self.env = f"http://{self.http}", {}
        self.args = f"--node-id {name} --data-dir {name} --http-addr {self.http} --raft-addr {self.raft}".split()

    def start(self):
        with open(self.directory / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(
                [BIN / "conure-db", *self.args], cwd=self.directory, env=self.env, stderr=log
            )

    def kill(self):
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def paused(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def call(self, method, target, **options):
        return HTTP.request(method, self.url + target, **options).raise_for_status()

    def get(self, target):
        return until(lambda: self.call("GET", target)).json()


class Cluster(list):
    entrances = None

    @property
    def urls(self):
        return self.entrances or [node.url for node in self]

    def change_access(self, **change):
        until(lambda: self[0].call("POST", "/access", json=change))

    def identity(self, user):
        """Returns the TLS settings of a driver that presents a certificate."""
        certs = self[0].directory / "certs"
        if not (certs / user).exists():
            subprocess.run([BIN / "conure-db", "cert", "user", user], cwd=certs.parent, check=True, capture_output=True)
        return {"ca": f"{certs}/ca.crt", "cert": f"{certs}/{user}/tls.crt", "cert_key": f"{certs}/{user}/tls.key"}

    def leader(self):
        return until(lambda: next((node for node in self if node.get("/status")["is_leader"]), None))

    def wait_until_ready(self):
        until(lambda: all(node.call("GET", "/readyz") for node in self))

    def crash_leader(self):
        leader = self.leader()
        leader.kill()
        Cluster(node for node in self if node is not leader).leader()
        leader.start()
        self.wait_until_ready()


@contextlib.contextmanager
def running(directory, size=3, secure=False, kvs=False, flags=(), env=()):
    nodes = Cluster(Node(directory, f"node{number + 1}") for number in range(size))
    if secure:
        for name in "secret", "token":
            (directory / name).write_text(ADMIN_TOKEN)
        for args in ["ca"], *(["node", node.name, HOST] for node in nodes):
            subprocess.run([BIN / "conure-db", "cert", *args], cwd=directory, check=True, capture_output=True)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            node.args += ["--etcd-addr", node.etcd, "--cluster", ",".join(it.raft for it in nodes), *flags]
            if secure:
                node.args += [
                    f"--tls-dir=certs/{node.name}",
                    f"--https-addr={node.https}",
                    "--cluster-secret-file=secret",
                    "--admin-token-file=token",
                ]
            if kvs:
                settings = f"node_id: {node.name}\nbind_address: {HOST}\nport: {node.http.split(':')[1]}\n"
                (directory / f"{node.name}.yaml").write_text(settings)
                node.args = ["kvs", f"{node.name}.yaml"]
                node.env = {"CONURE_SEEDS": nodes[0].http, **dict(env)}
            node.start()
            stack.callback(node.kill)
        nodes.wait_until_ready()
        until(lambda: kvs or all(node.call("GET", "/raft/config").text.count('"voter"') == size for node in nodes))
        yield nodes


@contextlib.contextmanager
def nginx(nodes, max_body_size=0):
    """Yields the URL of nginx, which never shuns a node, and hides the members' addresses.

    It serves the cluster below a path, by default without a limit on request bodies.
    """
    address, directory = free_address(), nodes[0].directory
    temp_paths = "".join(f"{it}_temp_path {it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; client_max_body_size {max_body_size}; large_client_header_buffers 4 32k; {temp_paths}
            upstream nodes {{ {"".join(f"server {node.http} max_fails=0;" for node in nodes)} }}
            server {{
                listen {address};
                location /apps/db/ {{ proxy_pass http://nodes/; }}
                location /apps/db/raft/ {{ return 404; }}
            }}
        }}""")
    with subprocess.Popen(["nginx", "-p", directory, "-e", "nginx.log", "-c", "nginx.conf"]) as process:
        try:
            until(lambda: HTTP.get(f"http://{address}/apps/db/readyz").is_success)
            yield f"http://{address}/apps/db"
        finally:
            process.kill()


class Proxy:
    """Forwards to a node, but closes the next `cuts` connections at the point where the node sends `marker`.

    `before` is called with each piece of a request, and may hold it back. The members stay hidden from the client.
    """

    def __init__(self, node, marker=b"", cuts=1, before=None):
        self.node, self.marker, self.cuts, self.before, self.connections = node, marker, marker and cuts, before, 0
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client = self.listener.accept()[0]
                try:
                    server = socket.create_connection(self.node.http.split(":"))
                except ConnectionError:
                    client.close()
                    continue
                self.connections += 1
                for args in (client, server, False), (server, client, True):
                    threading.Thread(target=self.copy, args=args, daemon=True).start()

    def copy(self, source, sink, is_response):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if not is_response:
                    data = data.replace(b"GET /raft/config", b"GET /hidden")
                    if self.before:
                        self.before(data)
                if is_response and self.cuts and self.marker in data:
                    self.cuts -= 1
                    sink.sendall(data[: data.index(self.marker)])
                    break
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
