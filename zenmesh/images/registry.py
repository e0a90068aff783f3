"""Asks a registry through skopeo, which has the user's own logins, mirrors and certificates."""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from zenmesh.errors import UsageError
from zenmesh.images.logins import login_from_program, login_option
from zenmesh.images.names import Reference

ASK_S = 60
_LOOPBACK = re.compile(r"(localhost|127(\.\d+){3})(:\d+)?")
_MESSAGE = re.compile(r'level=fatal msg="(?:Error parsing image name \S+: )?(.*)"')  # skopeo says so of any error
_DIGEST = re.compile(r"(sha256:[0-9a-f]{12})[0-9a-f]{52}")


def tls_option(image: Reference, prefix: str = "") -> list[str]:
    """Return the option that lets skopeo speak plain HTTP to a registry on loopback, as Docker does."""
    return [f"--{prefix}tls-verify=false"] if _LOOPBACK.fullmatch(image.registry) else []


def inspect_arguments(image: Reference) -> list[str]:
    """Return the arguments with which skopeo prints the manifest of `image`."""
    return ["inspect", "--raw", *tls_option(image), f"docker://{image.exact}"]


def reason_in(output: bytes) -> str:
    """Return the error of skopeo or umoci as one line. A registry or an image may have chosen parts of it."""
    last = output.decode(errors="replace").strip().rpartition("\n")[2]
    said = found[1].replace('\\"', '"') if (found := _MESSAGE.search(last)) else last.strip(" •⨯")
    return "".join(letter if letter.isprintable() else "?" for letter in _DIGEST.sub(r"\1", said)[-300:])


def has_login(registry: str) -> bool:
    """Return True if skopeo has a login for `registry`: its own, or one of Docker or Podman. This blocks."""
    if login_from_program(registry.partition("/")[0]):
        return True
    command = ["skopeo", "login", "--get-login", registry]
    try:
        return not subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S).returncode
    except (OSError, subprocess.TimeoutExpired):
        return False


def pinned(image: Reference) -> Reference:
    """Return `image` with the digest that its tag has now. This blocks. Raises UsageError."""
    if image.digest:
        return image
    if (skopeo := shutil.which("skopeo")) is None:
        raise UsageError(
            f"the tag of {image} cannot be looked up without skopeo: install it (on Debian: apt install skopeo), "
            f"or name a digest, as in {image}@sha256:…"
        )
    try:
        with tempfile.TemporaryDirectory() as private:
            command = [skopeo, *inspect_arguments(image), *login_option(image.registry, Path(private))]
            asked = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S)
    except subprocess.TimeoutExpired:
        raise UsageError(f"{image.registry} has not answered for {ASK_S} s: try again, or name a digest") from None
    except OSError as error:
        raise UsageError(f"{skopeo} cannot be started: {error.strerror}") from None
    if asked.returncode:
        why = reason_in(asked.stderr)
        advice = f"check its name, and for a private one run `skopeo login {image.registry}`"
        if "x509:" in why:
            advice = f"if you trust its certificate, save it as ~/.config/containers/certs.d/{image.registry}/ca.crt"
        raise UsageError(f"the image {image} cannot be found ({why}): {advice}")
    return image._replace(digest=f"sha256:{hashlib.sha256(asked.stdout).hexdigest()}")
