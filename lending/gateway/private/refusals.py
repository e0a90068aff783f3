"""Reports that a package index denied access to a package.

Without this report, the user would only see pip or uv claim that the package does not exist.
"""

from __future__ import annotations

import httpx

from lending.gateway.connection import Refused
from lending.gateway.messages import UpstreamError
from wire.text import clean

MAX_PATH = 100  # characters of the path that an agent has asked for

_NO_REFUSALS = (404, 410, 416, 429)  # a missing package, a range beyond a file's end, and too many requests


class IndexRefusal(Refused):
    """Raised when the index denies a request. Agents receive 403, since pip prompts for a password on 401."""

    def __init__(self, answer: httpx.Response) -> None:
        url = answer.request.url
        self.is_of_login = answer.status_code == httpx.codes.UNAUTHORIZED
        if not self.is_of_login:
            what = "denied access"
            remedy = "ask its operator whether this package is blocked, or whether your token lacks a permission"
        elif "authorization" in answer.request.headers:
            what = "rejected the lender's token"
            remedy = "save a valid token in the file specified by --index-token"
        else:
            what = "requires a token"
            remedy = "add one with --index-token"
        super().__init__(f"the lender's index {what} (HTTP {answer.status_code})", 403)
        self.server = f"{url.scheme}://{url.netloc.decode()}"
        self._remedy = remedy

    def failure(self, target: bytes) -> UpstreamError:
        """Return the error for a request for `target`. It omits the index's message, which may quote the token."""
        path = clean(target.decode(errors="replace").partition("?")[0][:MAX_PATH])
        return UpstreamError(
            reason=f"the task failed to download {path}: {self}", remedy=f"for {self.server}, {self._remedy}"
        )


def raise_refusal(answer: httpx.Response) -> None:
    """Raise IndexRefusal if `answer` denies the request."""
    if answer.is_client_error and answer.status_code not in _NO_REFUSALS:
        raise IndexRefusal(answer)
