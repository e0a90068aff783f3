"""An index's refusal of a package, and the sentences about it. pip and uv report it as a package that is missing."""

from __future__ import annotations

import httpx

from mesh.agents.gateway.connection import Refused
from mesh.agents.gateway.messages import UpstreamError
from wire.text import clean

MAX_PATH = 100  # characters of the path that an agent has asked for

_NO_REFUSALS = (404, 410, 416, 429)  # a missing package, a range beyond a file's end, and too many requests


class IndexRefusal(Refused):
    """The index has refused a request. Agents get status 403, because pip asks for a password after a 401."""

    def __init__(self, answer: httpx.Response) -> None:
        url = answer.request.url
        self.is_of_login = answer.status_code == httpx.codes.UNAUTHORIZED
        if not self.is_of_login:
            what = "forbids it"
            remedy = "ask its operator whether it blocks this package, or whether your token lacks a right"
        elif "authorization" in answer.request.headers:
            what = "refuses the lender's token"
            remedy = "save a valid token in the file that --index-token names"
        else:
            what = "demands a token"
            remedy = "add one with --index-token"
        super().__init__(f"the lender's index {what} (HTTP {answer.status_code})", 403)
        self.server = f"{url.scheme}://{url.netloc.decode()}"
        self._remedy = remedy

    def failure(self, target: bytes) -> UpstreamError:
        """Return the error of a request for `target`. It has no words of the index, which may quote the token."""
        path = clean(target.decode(errors="replace").partition("?")[0][:MAX_PATH])
        return UpstreamError(
            reason=f"the task was refused {path}: {self}", remedy=f"for {self.server}, {self._remedy}"
        )


def raise_refusal(answer: httpx.Response) -> None:
    """Raise IndexRefusal if `answer` is one."""
    if answer.is_client_error and answer.status_code not in _NO_REFUSALS:
        raise IndexRefusal(answer)
