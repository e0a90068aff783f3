"""Container image references, such as `ruby:3.3` or `ghcr.io/acme/dev@sha256:…`, and allowlists for them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

ANY = "*"  # in an allow list
MAX_NAME = 400  # characters, with tag and digest

_LABEL = r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
_REGISTRY = rf"(?:localhost|{_LABEL}(?:\.{_LABEL})+)(?::[0-9]{{1,5}})?"
_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_NAME = re.compile(
    rf"(?:(?P<registry>{_REGISTRY}|{_LABEL}:[0-9]{{1,5}})/)?(?P<path>{_PART}(?:/{_PART})*)"
    r"(?::(?P<tag>\w[\w.-]{0,127}))?(?:@(?P<digest>sha256:[0-9a-f]{64}))?",
    re.ASCII,
)
_HUB = "docker.io"


class Reference(NamedTuple):
    """A parsed image reference. If it has a digest, the tag is only informational."""

    repository: str  # with its registry
    tag: str = ""
    digest: str = ""

    @property
    def registry(self) -> str:
        return self.repository.partition("/")[0]

    @property
    def tagged(self) -> str:
        """The name without the digest."""
        return f"{self.repository}:{self.tag}" if self.tag else self.repository

    @property
    def exact(self) -> str:
        """The reference to request from the registry: by digest if there is one, otherwise by tag."""
        return f"{self.repository}@{self.digest}" if self.digest else f"{self.repository}:{self.tag or 'latest'}"

    def __str__(self) -> str:
        return f"{self.tagged}@{self.digest}" if self.digest else self.tagged


def parse(text: str) -> Reference:
    """Parse an image reference as Docker does: `ruby` is `docker.io/library/ruby`. Raises ValueError."""
    if len(text) > MAX_NAME or (found := _NAME.fullmatch(text)) is None:
        raise ValueError(
            f"invalid image name {text[:MAX_NAME]!r}: expected a name such as ruby:3.3 or ghcr.io/acme/dev:1"
        )
    registry, path = found["registry"] or _HUB, found["path"]
    registry = _HUB if registry == f"index.{_HUB}" else registry
    library = "library/" if registry == _HUB and "/" not in path else ""
    return Reference(f"{registry}/{library}{path}", found["tag"] or "", found["digest"] or "")


def rule_of(text: str) -> str:
    """Normalize an image allowlist entry, which names a registry, a path in a registry, or a digest.

    Raises ValueError.
    """
    text = text.removesuffix("/*").removesuffix("/")
    if text == ANY or re.fullmatch(_REGISTRY, text):
        return text
    named = parse(text)
    if named.digest:
        return named.exact
    if named.tag:  # tasks specify a digest, and there is no way to verify that a tag once pointed to it
        raise ValueError(
            f"{text}: an image cannot be allowed by tag, because tags can change. Allow {named.repository} or a"
            " specific digest"
        )
    return text if text.startswith(f"{_HUB}/") else named.repository


def allows(rules: Iterable[str], name: str) -> bool:
    """Return True if one of the `rules` covers the image `name`."""
    try:
        image = parse(name)
    except ValueError:
        return False
    return any(rule in (ANY, image.exact) or f"{image.repository}/".startswith(f"{rule}/") for rule in rules)


def lack_of(rules: Iterable[str], name: str, type_: str) -> str:
    """Return the reason why the allowlist `rules` does not permit the image `name`.

    Return "" if the image is permitted, or if `name` is empty.
    """
    if not name or allows(rules, name):
        return ""
    try:
        repository = parse(name).repository
    except ValueError:
        return "cannot parse the image name"
    return f"may not use the image {repository}: its lender can run `zenmesh lend {type_} --allow-image {repository}`"
