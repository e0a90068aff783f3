"""Authenticates requests to the web server.

| who | logs in with | its tokens are bound to |
|---|---|---|
| a program or browser over TLS | the certificate of a grant | that certificate (RFC 8705) |
| the owner's browser on loopback | a single-use link | this process |

Every operation requires a JWT. A browser cannot send a JWT when it loads the web UI's static files, so it gets a
cookie for those files. The cookie grants nothing else, because browsers send a cookie to every port of a host. To
obtain tokens, the owner's browser also needs a key. The web UI keeps this key in browser storage that only its own
origin can read.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from functools import lru_cache
from typing import Any, TypedDict

import jwt
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from frontends.web.grants import Grant, Grants
from frontends.web.scopes import Scope

MAX_TOKEN_S = 3600
ALGORITHM = "HS256"  # only this server verifies its tokens
AUDIENCE = "zenmesh"
TOKEN_KEY = b"zenmesh tokens"
_COOKIE_S = 30 * 24 * 3600
_HOW = "open the link that `zenmesh web` printed, or get a token from /v1/token with a client certificate"


class Token(TypedDict):
    """An access token, with the standard OAuth 2 fields."""

    access_token: str
    """The token. Send it in the header `Authorization: Bearer TOKEN`."""
    token_type: str
    """Always `Bearer`."""
    expires_in: int
    """The number of seconds until the token expires."""
    scope: Scope
    """The scope, which determines the operations that the token allows."""


class Logins:
    """Issues and checks links, cookies and tokens. Methods raise HTTPException to refuse a request."""

    def __init__(self, grants: Grants, token_s: int, port: int, on_link_used: Callable[[], None]) -> None:
        self._grants = grants
        self._token_s = min(token_s, MAX_TOKEN_S)
        self._token_key = grants.authority().derive(TOKEN_KEY)
        self._verify = lru_cache(maxsize=256)(self._verify_token)  # a client sends its token with every request
        self._on_link_used = on_link_used
        self._cookie_name = f"zenmesh-{port}"
        self._cookie, self._page_key, self._process, self.code = (secrets.token_urlsafe(24) for _ in range(4))

    def log_in(self, request: Request) -> Response:
        """Set the login cookie and redirect to the web UI.

        The request must include a client certificate, the code from a login link, or an existing login cookie.
        """
        target = "/"
        if self._grant(request) is None:
            if _same(request.query_params.get("code", ""), self.code):
                self.code, target = secrets.token_urlsafe(24), f"/#key={self._page_key}"
                self._on_link_used()
            elif not self._has_cookie(request):
                raise _unauthorized(
                    "this login link is no longer valid: use the latest one that `zenmesh web` printed, or restart"
                    " `zenmesh web`"
                )
        response = RedirectResponse(target, 303)
        secure = request.scope["scheme"] == "https"
        response.set_cookie(self._cookie_name, self._cookie, _COOKIE_S, secure=secure, httponly=True)
        return response

    def issue(self, request: Request) -> Token:
        """Issue an access token to a client that has a valid certificate or is logged in through a browser.

        An existing token is not accepted as a credential here, so tokens cannot be used to renew themselves.
        """
        grant = self._grant(request)
        if grant is None and not (self._has_cookie(request) and _same(_bearer(request), self._page_key)):
            raise _unauthorized(f"you are not logged in: {_HOW}")
        name, scope = (grant.name, grant.scope) if grant else ("owner", Scope.ADMIN)
        now = int(time.time())
        claims = {"sub": name, "scope": scope, "aud": AUDIENCE, "iat": now, "exp": now + self._token_s}
        token = jwt.encode({**claims, "cnf": self._binding(grant)}, self._token_key, ALGORITHM)
        return {"access_token": token, "token_type": "Bearer", "expires_in": self._token_s, "scope": scope}

    def require(self, request: Request, needed: Scope) -> Scope:
        """Return the scope of the request's token.

        Raises HTTPException if that scope does not include the `needed` scope.
        """
        grant, claims = self._grant(request), self._claims(request)
        if claims["cnf"] != self._binding(grant):
            raise _unauthorized("this token belongs to another certificate or login")
        if not Scope(claims["scope"]).includes(needed):
            raise HTTPException(
                403, f"this operation requires the {needed} scope, but {claims['sub']} has {claims['scope']}"
            )
        return Scope(claims["scope"])

    def name_of(self, request: Request) -> str | None:
        """Return the name of the client's grant, or None for a browser that has used the login link."""
        grant = self._grant(request)
        return None if grant is None else grant.name

    def require_for_page(self, request: Request) -> None:
        """Reject a request for a web UI file unless it has the login cookie or a valid token."""
        self._grant(request)
        if not self._has_cookie(request):
            self.require(request, Scope.READ)

    def _grant(self, request: Request) -> Grant | None:
        """Return the grant for the connection's client certificate, or None if the connection does not use TLS."""
        if request.state.certificate is None:
            return None
        grant = self._grants.of_certificate(request.state.certificate)
        if grant is None:
            raise _unauthorized(
                "your access was revoked or has expired: ask the node's owner to run `zenmesh access grant` again"
            )
        return grant

    def _claims(self, request: Request) -> dict[str, Any]:
        token = _bearer(request)
        if not token:
            raise _unauthorized(f"you are not logged in: {_HOW}")
        claims = self._verify(token)
        return claims if time.time() < claims["exp"] else self._verify_token(token)

    def _verify_token(self, token: str) -> dict[str, Any]:
        required = ["sub", "scope", "iat", "exp", "cnf"]
        try:
            return jwt.decode(token, self._token_key, [ALGORITHM], {"require": required}, audience=AUDIENCE)
        except jwt.ExpiredSignatureError:
            raise _unauthorized("this token has expired: get a new one from /v1/token") from None
        except jwt.InvalidTokenError:
            raise _unauthorized("this server did not issue this token") from None

    def _binding(self, grant: Grant | None) -> dict[str, str]:
        return {"x5t#S256": grant.thumbprint} if grant else {"process": self._process}

    def _has_cookie(self, request: Request) -> bool:
        return _same(request.cookies.get(self._cookie_name, ""), self._cookie)


def _bearer(request: Request) -> str:
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def _same(given: str, secret: str) -> bool:
    return given.isascii() and secrets.compare_digest(given, secret)


def _unauthorized(message: str) -> HTTPException:
    return HTTPException(401, message, {"WWW-Authenticate": "Bearer"})
