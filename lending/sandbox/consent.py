"""Stores the user's consent to the hosts and tools that a repository needs for local checks.

`zenmesh project check --allow` looks up the tools on the user's PATH, and stores their paths along with the
directories that they need. The node uses these stored paths, and never searches its own PATH.

Consent covers one exact set of hosts and tools. If a project adds a host, for example, the user must consent again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import msgspec

from lending.sandbox.tool_search import find_tools
from lending.sandbox.tools import needs_of
from wire.errors import UsageError
from zenmesh.coding.project.needs import lend_options
from zenmesh.common.structs import prepare


class Consent(msgspec.Struct, frozen=True):
    """The programs that the user has allowed a project to use.

    `places` lists the paths outside the system directories that must be mounted for those programs to run.
    """

    programs: tuple[str, ...]
    places: tuple[str, ...]


prepare(Consent)


def consent_file(agents: Path, origin: bytes, hosts: Sequence[str], tools: Sequence[str]) -> Path:
    """Return the path of the file that stores the user's consent for one repository to use `hosts` and `tools`.

    `agents` is the `agents` directory in the node's home. `origin` identifies the repository (see `Root.origin`).
    """
    needs = sha256(lend_options(sorted(hosts), sorted(tools)).encode()).hexdigest()[:32]
    return agents / ".allowed" / f"{origin.hex()}-{needs}"


def proposed(tools: Sequence[str]) -> Consent:
    """Return the `Consent` that the user must approve for `tools`. This blocks.

    The tools are looked up on this process's PATH, and any that are not found are skipped.
    """
    programs: list[str] = []
    for name in tools:
        with suppress(UsageError):
            programs += find_tools([name])
    return Consent(tuple(dict.fromkeys(programs)), tuple(needs_of(programs).places))


def save(file: Path, consent: Consent) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(msgspec.json.encode(consent))


def given(file: Path) -> Consent | None:
    """Return the consent stored in `file`, or None if there is none. This blocks.

    The consent is ignored if its programs now resolve to different paths from those that the user approved.
    """
    try:
        consent = msgspec.json.decode(file.read_bytes(), type=Consent)
    except (OSError, msgspec.DecodeError):
        return None
    return consent if set(needs_of(consent.programs).places) == set(consent.places) else None
