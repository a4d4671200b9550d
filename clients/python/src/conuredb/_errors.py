"""The errors of the client."""

import json
import re
from base64 import b64decode
from typing import Literal

Applied = Literal["no", "unknown", "yes"]


class Error(Exception):
    """A failed call. `code` is the server's error code, and `applied` covers all attempts of a write."""

    def __init__(self, message: str, code: str = "", applied: Applied = "no") -> None:
        super().__init__(message)
        self.code = code
        self.applied: Applied = applied

    def __str__(self) -> str:
        notes = {"no": "", "unknown": "; the write may have been applied", "yes": "; the write was applied"}
        return super().__str__() + notes[self.applied]


class Unavailable(Error):
    """No server could serve the call before its timeout."""


class ConditionFailed(Error):
    """The key is not as `if_revision` or `if_absent` requires."""


class OutOfBounds(ConditionFailed):
    """An add would cross `min` or `max`. The counter `key` has the value `current`, and expires in `ttl` seconds."""

    key: bytes
    current: int
    ttl: float | None


class HistoryTrimmed(Error):
    """The revision is no longer retained, or its store was replaced. Read the keys again, and continue from there."""


class AccessDenied(Error):
    """The credentials are missing or invalid, or lack a permission."""


class LeaseLost(Error):
    """A lease has ended or may have, and with it any lock that it held."""


_CLASSES: dict[str, type[Error]] = {
    "condition_failed": ConditionFailed,
    "revision_trimmed": HistoryTrimmed,
    "unauthorized": AccessDenied,
    "forbidden": AccessDenied,
    "local_only": AccessDenied,
    "lease_not_found": LeaseLost,
}
_TRANSIENT_STATUSES = {307, 408, 429, 502, 503, 504}


def from_response(server: str, status: int, body: bytes) -> Error:
    """Converts a problem document, or the response of a proxy or of another program."""
    try:
        problem = json.loads(body)
        code, detail, applied = problem["code"], problem["detail"], problem["applied"]
        status = problem["status"]
    except ValueError, KeyError, TypeError:
        code, detail = "bad_response", f"status {status} is not from ConureDB's HTTP API: {_summary(body)!r}"
        applied = "no" if 300 <= status < 500 else "unknown"
    if code == "out_of_bounds":
        error = OutOfBounds(f"{server}: {detail}", code, applied)
        error.key = problem["key"].encode() if "key" in problem else b64decode(problem["key_base64"])
        error.current = int(problem["current_value"])
        error.ttl = problem["ttl_ms"] / 1000 if "ttl_ms" in problem else None
        return error
    if code == "method_not_allowed":
        detail += "; this server may be older than the client, and need an upgrade"
    kind = Unavailable if status in _TRANSIENT_STATUSES else _CLASSES.get(code, Error)
    return kind(f"{server}: {detail}", code, applied)


def _summary(body: bytes) -> str:
    """Returns the start of a text as one line, or of an HTML page its title or else its text."""
    text = body[:4096].decode(errors="replace").strip()
    if text.startswith("<"):
        title = re.search(r"<title[^>]*>([^<]+)", text, re.IGNORECASE)
        text = title[1] if title else re.sub(r"<[^>]*>?", " ", text)
    return " ".join(text.split())[:200]
