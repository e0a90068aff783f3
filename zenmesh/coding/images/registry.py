"""Query container registries through skopeo, which uses the user's credentials, mirrors and certificates."""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from zenmesh.coding.images.logins import login_from_program, login_option
from zenmesh.coding.images.names import Reference
from zenmesh.common.text import clean
from zenmesh.errors import UsageError

ASK_S = 60
_LOOPBACK = re.compile(r"(localhost|127(\.\d+){3})(:\d+)?")
# Skopeo adds this prefix to any error.
_MESSAGE = re.compile(r'level=fatal msg="(?:Error parsing image name \S+: )?(.*)"')
_DIGEST = re.compile(r"(sha256:[0-9a-f]{12})[0-9a-f]{52}")


def tls_option(image: Reference, prefix: str = "") -> list[str]:
    """Return the option that lets skopeo speak plain HTTP to a registry on loopback, as Docker does."""
    return [f"--{prefix}tls-verify=false"] if _LOOPBACK.fullmatch(image.registry) else []


def inspect_arguments(image: Reference) -> list[str]:
    """Return the skopeo arguments that print the manifest of `image`."""
    return ["inspect", "--raw", *tls_option(image), f"docker://{image.exact}"]


def reason_in(output: bytes) -> str:
    """Return a skopeo or umoci error as one sanitized line, since a registry or image may control parts of it."""
    last = output.decode(errors="replace").strip().rpartition("\n")[2]
    said = found[1].replace('\\"', '"') if (found := _MESSAGE.search(last)) else last.strip(" •⨯")
    return clean(_DIGEST.sub(r"\1", said)[-300:])


def has_login(registry: str) -> bool:
    """Return True if skopeo, Docker or Podman has credentials for `registry`. This call blocks."""
    if login_from_program(registry.partition("/")[0]):
        return True
    command = ["skopeo", "login", "--get-login", registry]
    try:
        return not subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S).returncode
    except (OSError, subprocess.TimeoutExpired):
        return False


def pinned(image: Reference) -> Reference:
    """Return `image` pinned to the digest that its tag currently points to. This blocks. Raises UsageError."""
    if image.digest:
        return image
    if (skopeo := shutil.which("skopeo")) is None:
        raise UsageError(
            f"resolving the tag of {image} requires skopeo: install it (on Debian: apt install skopeo), or specify a"
            f" digest, as in {image}@sha256:…"
        )
    try:
        with tempfile.TemporaryDirectory() as private:
            command = [skopeo, *inspect_arguments(image), *login_option(image.registry, Path(private))]
            asked = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S)
    except subprocess.TimeoutExpired:
        raise UsageError(
            f"{image.registry} did not respond within {ASK_S} s: try again, or specify a digest"
        ) from None
    except OSError as error:
        raise UsageError(f"failed to run {skopeo}: {error.strerror}") from None
    if asked.returncode:
        why = reason_in(asked.stderr)
        advice = f"check the name, and if the image is private, run `skopeo login {image.registry}`"
        if "x509:" in why:
            advice = (
                "if you trust the registry's certificate, save it as"
                f" ~/.config/containers/certs.d/{image.registry}/ca.crt"
            )
        raise UsageError(f"failed to look up image {image} ({why}): {advice}")
    return image._replace(digest=f"sha256:{hashlib.sha256(asked.stdout).hexdigest()}")
