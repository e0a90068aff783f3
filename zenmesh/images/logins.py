"""Asks the user's credential program for her login at a registry, and hands it to skopeo in a file.

skopeo ignores Docker's `credsStore`. And during a pull it sees her machine read-only, where gcloud's program crashes.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
from contextlib import suppress
from pathlib import Path

ASK_S = 60
FILE = "login.json"

_SERVERS = {"docker.io": "https://index.docker.io/v1/"}  # the name under which Docker keeps that login
_UNUSABLE = (OSError, ValueError, LookupError, TypeError, AttributeError, subprocess.SubprocessError)


def login_option(registry: str, directory: Path) -> list[str]:
    """Write the login into a private `directory`, and return skopeo's option for it. This blocks.

    Without a program that has a login, the result is empty, and skopeo looks for one itself.
    """
    if not (login := login_from_program(registry)):
        return []
    (file := directory / FILE).touch(0o600)
    file.write_text(json.dumps({"auths": {registry: login}}))
    return [f"--authfile={file}"]


def login_from_program(registry: str) -> dict[str, str]:
    """Return the login as an entry of an `auth.json`. Empty if there is none. This blocks."""
    with suppress(*_UNUSABLE):
        if name := _program_for(registry):
            command, server = [f"docker-credential-{name}", "get"], _SERVERS.get(registry, registry)
            ran = subprocess.run(command, input=server.encode(), capture_output=True, timeout=ASK_S, check=True)
            user, secret = (json.loads(ran.stdout)[field] for field in ("Username", "Secret"))
            login = {"auth": base64.b64encode(f"{user}:{secret}".encode()).decode()}
            return login | {"identitytoken": secret} if user == "<token>" else login
    return {}


def _program_for(registry: str) -> str:
    """Return the name of the program, unless a file that skopeo reads earlier has the login itself."""
    named = os.environ.get
    files = (
        named("REGISTRY_AUTH_FILE") or f"{named('XDG_RUNTIME_DIR', '/run')}/containers/auth.json",
        f"{named('XDG_CONFIG_HOME') or '~/.config'}/containers/auth.json",
        f"{named('DOCKER_CONFIG') or '~/.docker'}/config.json",
    )
    for file in files:
        with suppress(*_UNUSABLE):
            settings = json.loads(Path(file).expanduser().read_bytes())
            if name := settings.get("credHelpers", {}).get(registry) or settings.get("credsStore"):
                return str(name)
            if settings["auths"][registry]:
                break
    return ""
