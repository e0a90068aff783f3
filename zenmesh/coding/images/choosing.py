"""Select a task's image and pin its digest.

An `image` in `.zenmesh.toml` is a requirement: the task does not run without it. A `devcontainer.json` is written for
other tools, so its image is used only if possible. Otherwise, the task runs on the lender's system.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from zenmesh.coding.images import devcontainer
from zenmesh.coding.images.names import allows, parse
from zenmesh.common.checker import CHECKER
from zenmesh.errors import Rejected, UsageError

if TYPE_CHECKING:
    from zenmesh.client.session import Session

Read = Callable[[str], bytes]  # returns a file of the project, or nothing if it is missing

_DOCKERFILE = re.compile(r"(.*[/.])?(Docker|Container)file(\.\w+)?|\.(/.*)?")


def check_setting(setting: str, where: str) -> None:
    """Raise UsageError unless `setting` is empty, an image, or the path of a `devcontainer.json`."""
    if setting.endswith(".json"):
        if setting.startswith("/") or ".." in PurePosixPath(setting).parts or not setting.isprintable():
            raise UsageError(f"{where}image must be a path in the repository, such as {devcontainer.PLACES[0]}")
    elif _DOCKERFILE.fullmatch(setting):
        raise UsageError(
            f"{where}image refers to a Dockerfile, but zenmesh does not build images: {devcontainer.BUILD_IT}"
        )
    elif setting:
        try:
            parse(setting)
        except ValueError as error:
            raise UsageError(f"{where}{error}") from None


def choose(
    setting: str | None, read: Read, may_use: Callable[[str], bool], warn: Callable[[str], None], last: str = ""
) -> str | None:
    """Choose a project's container image, and return it pinned to a digest. This call blocks. Raises UsageError.

    Return "" if the project should run without an image, or None if it does not specify one. `setting` is the `image`
    value from `.zenmesh.toml`, and `last` is the image that the conversation currently uses.
    """
    if setting is not None:
        if setting.endswith(".json"):
            if not (data := read(setting)):
                raise UsageError(f"the image setting in .zenmesh.toml refers to {setting}, which is missing or empty")
            setting = devcontainer.image_in(data, setting)
        return setting and _with_digest(setting, last)
    for place in devcontainer.PLACES:
        if data := read(place):
            try:
                name = devcontainer.image_in(data, place)
                if may_use(name):
                    return _with_digest(name, last)
                why = (
                    f"no lender allows {name} (a lender can run `zenmesh lend TYPE --allow-image"
                    f" {parse(name).repository}`)"
                )
            except UsageError as error:
                why = str(error)
            instead = (
                "The conversation keeps its current image"
                if last
                else "The agent will use the lender's tools instead"
            )
            warn(
                f'not using the dev container: {why}. {instead}. To silence this warning, set image = "" in'
                " .zenmesh.toml"
            )
            break
    return None


def _with_digest(name: str, last: str) -> str:
    from zenmesh.coding.images.registry import pinned

    image = parse(name)
    return last if last and not image.digest and parse(last).tagged == image.tagged else str(pinned(image))


def with_image(
    session: Session,
    fields: Mapping[str, object],
    repo: Path,
    agents: Sequence[tuple[str, Sequence[str]]],
    last_turn: Mapping[str, Any] | None = None,
) -> dict[str, object]:
    """Return a project's request `fields`, with `image` selected and pinned to a digest. Raises UsageError.

    `agents` lists each agent type that will work on the project, with the swarms that may lend it (empty means any).
    """
    rest = dict(fields)
    setting, last = rest.pop("image", None), (last_turn or {}).get("image") or ""
    if not setting and last_turn is not None and not last:  # never switch images mid-conversation unless asked
        return rest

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
    """Return a function that takes a path relative to `directory`, and reads that file up to a size limit."""

    def read(name: str) -> bytes:
        with suppress(OSError):
            if (directory / name).is_file():
                with (directory / name).open("rb") as file:
                    return file.read(devcontainer.MAX_BYTES + 1)
        return b""

    return read


def _pools(session: Session) -> list[Mapping[str, Any]]:
    """Return the available agents that work on files sent by the borrower.

    Agents that work on their lender's own project are excluded. The list is empty if the session is not allowed to
    list agents, for example because the session uses a task's socket or restricted credentials.
    """
    with suppress(Rejected):
        listed = session.retry("agents")
        return [row for row in (*listed["offers"], *listed["agents"]) if not row.get("works_on")]
    return []
