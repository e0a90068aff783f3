"""Chooses the image of a task, and fixes its digest.

An `image` in `.zenmesh.toml` is a demand: without it, the task does not run. A `devcontainer.json` was written for
other programs, so its image is used only where that is possible. Otherwise the task runs on its lender's system.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from zenmesh.common.checker import CHECKER
from zenmesh.common.version import node_too_old
from zenmesh.errors import Rejected, UsageError
from zenmesh.images import devcontainer
from zenmesh.images.names import allows, parse

if TYPE_CHECKING:
    from zenmesh.client.session import Session

FEATURE = "root-images"
Read = Callable[[str], bytes]  # returns a file of the project, or nothing if it is missing

_DOCKERFILE = re.compile(r"(.*[/.])?(Docker|Container)file(\.\w+)?|\.(/.*)?")


def check_setting(setting: str, where: str) -> None:
    """Raise UsageError unless `setting` is empty, an image, or the path of a `devcontainer.json`."""
    if setting.endswith(".json"):
        if setting.startswith("/") or ".." in PurePosixPath(setting).parts or not setting.isprintable():
            raise UsageError(f"{where}image must be a path in the repository, such as {devcontainer.PLACES[0]}")
    elif _DOCKERFILE.fullmatch(setting):
        raise UsageError(f"{where}image names a Dockerfile, and zenmesh builds no images: {devcontainer.BUILD_IT}")
    elif setting:
        try:
            parse(setting)
        except ValueError as error:
            raise UsageError(f"{where}{error}") from None


def choose(
    setting: str | None, read: Read, may_use: Callable[[str], bool], warn: Callable[[str], None], last: str = ""
) -> str | None:
    """Return a project's image with its digest, "" for none, or None if nothing is said. Raises UsageError.

    `setting` is the `image` of its `.zenmesh.toml`. `last` is the image of the conversation so far. This blocks.
    """
    if setting is not None:
        if setting.endswith(".json"):
            if not (data := read(setting)):
                raise UsageError(f".zenmesh.toml takes its image from {setting}, which is missing or empty")
            setting = devcontainer.image_in(data, setting)
        return setting and _with_digest(setting, last)
    for place in devcontainer.PLACES:
        if data := read(place):
            try:
                name = devcontainer.image_in(data, place)
                if may_use(name):
                    return _with_digest(name, last)
                why = f"no lender allows {name} (`zenmesh lend TYPE --allow-image {parse(name).repository}`)"
            except UsageError as error:
                why = str(error)
            instead = "The conversation keeps its image" if last else "The agent has its lender's tools"
            warn(
                f'the dev container is not used: {why}. {instead}. With image = "" in .zenmesh.toml, this is not said'
            )
            break
    return None


def _with_digest(name: str, last: str) -> str:
    from zenmesh.images.registry import pinned

    image = parse(name)
    return last if last and not image.digest and parse(last).tagged == image.tagged else str(pinned(image))


def with_image(
    session: Session,
    fields: Mapping[str, object],
    repo: Path,
    agents: Sequence[tuple[str, Sequence[str]]],
    last_turn: Mapping[str, Any] | None = None,
) -> dict[str, object]:
    """Return the `fields` of a project with its image as a node takes it. Raises UsageError.

    `agents` has each type that will work on the project, with the swarms that may lend it. Empty: any.
    """
    rest = dict(fields)
    setting, last = rest.pop("image", None), (last_turn or {}).get("image") or ""
    if not setting and last_turn is not None and not last:  # no tools change unasked in a conversation
        return rest
    if setting and not last and not session.has(FEATURE):
        raise node_too_old("an image")

    def may_use(name: str) -> bool:
        if last and parse(last).tagged == parse(name).tagged:
            return True
        rows = [row for row in _pools(session) if allows(row.get("images", ()), name)]
        return all(
            type_ == CHECKER or any(row["type"] == type_ and (not swarms or row["swarm"] in swarms) for row in rows)
            for type_, swarms in agents
        )

    image = choose(None if setting is None else str(setting), reader_of(repo), may_use, session.warn, last)
    return rest | {"image": image} if image or (last and image == "") else rest


def reader_of(directory: Path) -> Read:
    """Return a function that reads the start of a regular file in `directory`."""

    def read(name: str) -> bytes:
        with suppress(OSError):
            if (directory / name).is_file():
                with (directory / name).open("rb") as file:
                    return file.read(devcontainer.MAX_BYTES + 1)
        return b""

    return read


def _pools(session: Session) -> list[Mapping[str, Any]]:
    """Return the agents that take a borrower's files. The socket of a task, or a narrow login, cannot list them."""
    with suppress(Rejected):
        listed = session.retry("agents")
        return [row for row in (*listed["offers"], *listed["agents"]) if not row.get("works_on")]
    return []
