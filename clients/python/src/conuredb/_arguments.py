"""The checks of a client's arguments, so that a mistake is named at once instead of failing a later call.

No error shows a value, which may be a secret.
"""

import ssl
from collections.abc import Iterable, Mapping
from datetime import timedelta
from numbers import Real

from ._clock import Duration, seconds

DEFAULT_SERVER = "http://127.0.0.1:8081"


def addresses(servers: object) -> list[str]:
    """Returns the addresses in a string with commas, or in a collection of strings."""
    if isinstance(servers, str):
        servers = servers.split(",")
    expected = f"a URL such as {DEFAULT_SERVER!r}, or a list of them"
    if not isinstance(servers, Iterable) or isinstance(servers, bytes | bytearray):
        raise _wrong_type("servers", expected, servers)
    if isinstance(servers, Mapping) and "servers" in servers:
        raise TypeError(f"servers must be {expected}, not a dict of settings; write Client(**settings)")
    found = []
    for position, address in enumerate(servers):
        if not isinstance(address, str):
            raise _wrong_type(f"servers[{position}]", f"a URL such as {DEFAULT_SERVER!r}", address)
        found.append(address.strip())
    if not found:
        raise ValueError(f"no servers; give at least one URL, such as {DEFAULT_SERVER}")
    return found


def check_credentials(user: object, password: object, token: object, tls: object) -> None:
    """Any false value counts as absent. A number as a user or password counts as its digits."""
    for name, value in ("user", user), ("password", password):
        if user and isinstance(value, bytes | bytearray | tuple | list | Mapping):
            raise _wrong_type(name, "a str", value)
    if token and not isinstance(token, str):
        raise _wrong_type("token", "a str", token)
    # A wrapper, such as that of pyOpenSSL, need not be a subclass.
    if tls and not isinstance(tls, ssl.SSLContext) and not hasattr(tls, "wrap_socket"):
        raise _wrong_type("tls", "an ssl.SSLContext, such as ssl.create_default_context(cafile=...)", tls)


def timeout_seconds(timeout: Duration) -> float:
    given: object = timeout
    if not isinstance(given, Real | timedelta):
        raise _wrong_type("timeout", "a number of seconds or a timedelta", timeout)
    if not seconds(timeout) > 0:
        raise ValueError("timeout must be more than 0 seconds")
    return seconds(timeout)


def _wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")
