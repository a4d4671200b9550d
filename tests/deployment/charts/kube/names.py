"""Cluster DNS: a Service's name resolves to its ready pods, and each pod of a headless Service has a name."""

from collections.abc import Iterator
from pathlib import Path

from dnslib import QTYPE, RCODE, RR, A, DNSRecord  # type: ignore[import-untyped]
from dnslib.server import BaseResolver, DNSHandler, DNSLogger, DNSServer  # type: ignore[import-untyped]
from lightkube import Client
from lightkube.resources.discovery_v1 import EndpointSlice

from kube.network import GATEWAY

DOMAIN = "cluster.local"


def write_resolver(file: Path, namespace: str) -> None:
    search = f"{namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}"
    file.write_text(f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n")


def addresses(client: Client, service: str, namespace: str, host: str = "") -> Iterator[str]:
    """Yields the ready addresses of a Service, or only that of its pod named `host`."""
    for part in client.list(EndpointSlice, namespace=namespace, labels={"kubernetes.io/service-name": service}):
        for endpoint in part.endpoints or []:
            is_ready = endpoint.conditions is None or endpoint.conditions.ready is not False
            if is_ready and host in ("", endpoint.hostname):
                yield from endpoint.addresses


class Names(BaseResolver):  # type: ignore[misc]
    def __init__(self, client: Client) -> None:
        self._client = client
        self._server = DNSServer(self, address=GATEWAY, port=53, logger=DNSLogger("-request,-reply"))

    def start(self) -> None:
        self._server.start_thread()

    def stop(self) -> None:
        self._server.stop()

    def resolve(self, request: DNSRecord, handler: DNSHandler) -> DNSRecord:
        reply = request.reply()
        name = str(request.q.qname).rstrip(".")
        match name.removesuffix(f".svc.{DOMAIN}").split("."):
            case [service, namespace] if name.endswith(DOMAIN):
                found = list(addresses(self._client, service, namespace))
            case [host, service, namespace] if name.endswith(DOMAIN):
                found = list(addresses(self._client, service, namespace, host))
            case _:
                found = []
        if not found:
            reply.header.rcode = RCODE.NXDOMAIN
        if request.q.qtype == QTYPE.A:
            for address in found:
                reply.add_answer(RR(request.q.qname, QTYPE.A, rdata=A(address), ttl=0))
        return reply
