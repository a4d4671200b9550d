"""The errors of the client."""

import json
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
    "lease_not_found": LeaseLost,
}
_TRANSIENT_STATUSES = {307, 408, 429, 502, 503, 504}


def from_response(server: str, status: int, body: bytes) -> Error:
    """Converts a problem document, or the response of a proxy or of another program."""
    try:
        problem = json.loads(body)
        code, detail, applied = problem["code"], problem["detail"], problem["applied"]
        status = problem["status"]
    except (ValueError, KeyError, TypeError):
        code, detail = "bad_response", f"status {status} is not from ConureDB's HTTP API: {body[:200]!r}"
        applied = "no" if 300 <= status < 500 else "unknown"
    kind = Unavailable if status in _TRANSIENT_STATUSES else _CLASSES.get(code, Error)
    return kind(f"{server}: {detail}", code, applied)
