"""Fetch registry credentials from the user's Docker credential helper, and pass them to skopeo in a file.

zenmesh calls the helper instead of letting skopeo do so, for two reasons. First, skopeo ignores Docker's `credsStore`
setting. Second, skopeo pulls images with a read-only file system, and gcloud's helper crashes there.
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

_SERVERS = {"docker.io": "https://index.docker.io/v1/"}  # the key under which Docker stores these credentials
_UNUSABLE = (OSError, ValueError, LookupError, TypeError, AttributeError, subprocess.SubprocessError)


def login_option(registry: str, directory: Path) -> list[str]:
    """Write a registry's credentials to the private `directory`, and return the skopeo option that uses them.

    If no credential helper has credentials for the registry, the result is empty and skopeo looks for credentials
    itself. This call blocks.
    """
    if not (login := login_from_program(registry)):
        return []
    (file := directory / FILE).touch(0o600)
    file.write_text(json.dumps({"auths": {registry: login}}))
    return [f"--authfile={file}"]


def login_from_program(registry: str) -> dict[str, str]:
    """Return the credential helper's credentials as an `auth.json` entry, or {} if there are none. This blocks."""
    with suppress(*_UNUSABLE):
        if name := _program_for(registry):
            command, server = [f"docker-credential-{name}", "get"], _SERVERS.get(registry, registry)
            ran = subprocess.run(command, input=server.encode(), capture_output=True, timeout=ASK_S, check=True)
            user, secret = (json.loads(ran.stdout)[field] for field in ("Username", "Secret"))
            login = {"auth": base64.b64encode(f"{user}:{secret}".encode()).decode()}
            return login | {"identitytoken": secret} if user == "<token>" else login
    return {}


def _program_for(registry: str) -> str:
    """Return the name of the Docker credential helper to use for `registry`, or "" if none is needed.

    The configuration files are searched in order of precedence. If the first match contains the credentials directly,
    the result is "", because skopeo can read them without a helper.
    """
    named = os.environ.get
    files = (
        named("REGISTRY_AUTH_FILE") or f"{named('XDG_RUNTIME_DIR', '/run')}/containers/auth.json",
        f"{named('XDG_CONFIG_HOME') or '~/.config'}/containers/auth.json",
        f"{named('DOCKER_CONFIG') or '~/.docker'}/config.json",
    )
    for file in files:
        with suppress(*_UNUSABLE):
            settings = json.loads(Path(os.path.expanduser(file)).read_bytes())
            if name := settings.get("credHelpers", {}).get(registry) or settings.get("credsStore"):
                return str(name)
            if settings["auths"][registry]:
                break
    return ""
