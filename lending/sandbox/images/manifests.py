"""The parts of an image's manifest and configuration that a lender reads. All of it is untrusted registry data."""

from __future__ import annotations

import platform
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta, Struct

from wire.errors import ZenmeshError

MAX_BYTES = 4 << 20  # of one document
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}

Document = TypeVar("Document", bound=Struct)


class ImageUnavailable(ZenmeshError):
    """Raised when this lender cannot provide the image, although another lender may be able to."""


class BadImage(ZenmeshError):
    """Raised when an image is invalid, so that no lender can use it."""


class Platform(Struct, frozen=True):
    """The operating system and CPU architecture that an image is built for."""

    os: Annotated[str, Meta(pattern=r"^[\w.-]{0,32}\Z")] = ""
    architecture: Annotated[str, Meta(pattern=r"^[\w.-]{0,32}\Z")] = ""
    variant: str | None = None  # such as v3: a higher one needs a newer processor

    @property
    def name(self) -> str:
        return f"{self.os}/{self.architecture}"


class Blob(Struct, frozen=True):
    """A reference to a layer, a configuration, or one platform's manifest."""

    digest: Annotated[str, Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]
    size: Annotated[int, Meta(ge=0, le=1 << 50)]
    urls: tuple[str, ...] = ()
    platform: Platform = Platform()


class Manifest(Struct, frozen=True):
    """An image manifest: either one image's layers, or a list of per-platform `manifests`."""

    config: Blob | None = None
    layers: tuple[Blob, ...] = ()
    manifests: tuple[Blob, ...] = ()

    def for_this_machine(self) -> str:
        """Return the digest of this platform's manifest, preferring the variant with the lowest CPU requirements.

        Raises ImageUnavailable if there is no manifest for this platform.
        """
        check_platform([one.platform for one in self.manifests])
        fitting = (one for one in self.manifests if one.platform.name == _here())
        return min(fitting, key=lambda one: one.platform.variant or "").digest

    def download(self) -> int:
        """Return the total size of the image's blobs. Raises BadImage if they are missing or unsafe to fetch."""
        if self.config is None or not self.layers:
            raise BadImage("it has no layers in OCI or Docker format: push it again with an up-to-date tool")
        # External URLs could point to any host on the lender's LAN.
        if any(blob.urls for blob in (self.config, *self.layers)):
            raise BadImage("it has layers hosted outside its registry: build an image that includes all its layers")
        return sum(blob.size for blob in {self.config, *self.layers})


class _Settings(Struct, frozen=True, rename="pascal"):
    env: tuple[str, ...] | None = None


class Configuration(Platform, frozen=True):
    """An image's configuration. Its user, entry point and volumes are ignored."""

    config: _Settings | None = None

    @property
    def variables(self) -> dict[str, str]:
        pairs = (one.partition("=") for one in (self.config and self.config.env) or () if "\0" not in one)
        return {name: value for name, is_set, value in pairs if name and is_set}


def read(data: bytes, kind: type[Document]) -> Document:
    """Parse an image manifest or configuration. Raises BadImage."""
    try:
        return msgspec.json.decode(data[:MAX_BYTES], type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        raise BadImage(f"its {kind.__name__.lower()} is not in OCI or Docker format") from None


def check_platform(offered: list[Platform]) -> None:
    """Raise ImageUnavailable unless `offered` includes this machine's platform."""
    names = dict.fromkeys(one.name for one in offered if one.os not in ("", "unknown"))  # attestations have none
    if _here() not in names:
        has = f"is built for {', '.join(list(names)[:8])}" if names else "does not specify a platform"
        raise ImageUnavailable(f"it {has}, but this lender requires {_here()}: build it for that platform too")


def _here() -> str:
    return f"linux/{_ARCHITECTURES.get(platform.machine(), platform.machine())}"
