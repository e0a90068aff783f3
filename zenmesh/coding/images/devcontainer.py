"""Read the image from a `devcontainer.json`, which is JSON with comments and trailing commas."""

from __future__ import annotations

import json
import re
from typing import Any

from zenmesh.coding.images.names import parse
from zenmesh.common.text import NOT_UTF8, saved_text
from zenmesh.errors import UsageError

PLACES = (".devcontainer/devcontainer.json", ".devcontainer.json")  # in the order of the specification
MAX_BYTES = 256 * 1024
BUILD_IT = 'build and push the image yourself, then specify it in .zenmesh.toml: image = "REGISTRY/NAME:TAG"'

_STRING = r'"(?:[^"\\\n]|\\.)*+"?'  # an unclosed one matches too, so that no text is scanned twice
_COMMENT = re.compile(rf"({_STRING})|//[^\n]*|/\*(?s:.*?)(?:\*/|\Z)")
_LAST_COMMA = re.compile(rf"({_STRING})|,(?=\s*+[\]}}])")
_BUILDS = {
    "build": "a Dockerfile",
    "dockerFile": "a Dockerfile",
    "dockerComposeFile": "Docker Compose",
    "features": "features",
}


def settings_in(data: bytes, path: object) -> dict[str, Any]:
    """Parse the contents of a `devcontainer.json`. Raises UsageError."""
    if len(data) > MAX_BYTES:
        raise UsageError(f"{path} exceeds the size limit of {MAX_BYTES // 1024} KiB")
    try:
        text = saved_text(data)
        for pattern in (_COMMENT, _LAST_COMMA):  # replace with spaces, to preserve line numbers in errors
            text = pattern.sub(lambda found: found[1] or re.sub(r"[^\n]", " ", found[0]), text)
        settings = json.loads(text, strict=False)
    except UnicodeError:
        raise UsageError(f"{path} {NOT_UTF8}") from None
    except (ValueError, RecursionError) as error:
        raise UsageError(f"failed to parse {path}: {error}") from None
    if not isinstance(settings, dict):
        raise UsageError(f'{path} must contain a JSON object, such as {{"image": "ruby:3.3"}}')
    return settings


def image_in(data: bytes, path: object) -> str:
    """Return the image specified in a `devcontainer.json`. Raises UsageError if it has none or requires a build."""
    settings = settings_in(data, path)
    if built := next((what for key, what in _BUILDS.items() if settings.get(key)), ""):
        raise UsageError(f"{path} uses {built}, but zenmesh does not build images: {BUILD_IT}")
    if not isinstance(image := settings.get("image"), str):
        raise UsageError(f'{path} does not specify an image: add one, such as "image": "ruby:3.3"')
    if "${" in image:
        raise UsageError(
            f"{path} uses a variable in its image name, which is not supported: write the full name there or in"
            " .zenmesh.toml"
        )
    try:
        parse(image.strip())
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None
    return image.strip()
