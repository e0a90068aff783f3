"""`project check --allow`: show the access that a repository requires, and store the user's consent."""

from __future__ import annotations

from pathlib import Path

from frontends.cli.asking import Result, home_of, warn
from frontends.cli.console import can_ask, confirm
from zenmesh import UsageError
from zenmesh.client.target import is_home
from zenmesh.coding.project.needs import lend_options
from zenmesh.common.checker import CHECKER


def allow(home: str | None, top: Path, settings: Result) -> None:
    """Allow local checks of the repository `top` to use the hosts and tools that its settings require.

    The user's consent is saved for later checks. Raises UsageError.
    """
    from lending.sandbox import consent

    hosts, tools = settings.get("hosts", ()), _tools(settings)
    if not (hosts or tools):
        return
    if not is_home(home):
        command = f"zenmesh lend {CHECKER} {lend_options(hosts, tools)}"
        raise UsageError(f"hosts and tools can be allowed only on the node's machine: run `{command}` there")
    file, wanted = _file(home, top, settings), consent.proposed(tools)
    opened = f"your local checks of {top.resolve()} may use {', '.join([*hosts, *tools])}"
    if wanted.places:
        opened += f", and read {_described(wanted.places)}"
        if can_ask() and consent.given(file) != wanted and not confirm(f"With --allow, {opened}. Continue?"):
            raise UsageError("nothing was allowed")
    consent.save(file, wanted)
    warn(f"{opened}. To revoke this, delete {file}")


def warn_of_exposed_paths(home: str | None, top: Path, settings: Result) -> None:
    """Tell the user which directories the project's checks could read after `project check --allow`.

    Nothing is printed if the user has already given consent.
    """
    from lending.sandbox import consent

    if is_home(home) and consent.given(_file(home, top, settings)) is None:
        places = consent.proposed(_tools(settings)).places
        if places:
            warn(f"with --allow, the project's checks could read {_described(places)}")


def _tools(settings: Result) -> list[str]:
    """Return the tools that the project needs on this machine.

    The list is empty if the project uses a container image.
    """
    return [] if settings.get("image") else list(settings.get("tools", ()))


def _file(home: str | None, top: Path, settings: Result) -> Path:
    from lending.sandbox.consent import consent_file
    from zenmesh.files.borrower.origins import name_of

    return consent_file(home_of(home).agents, name_of(top.resolve()), settings.get("hosts", ()), _tools(settings))


def _described(places: tuple[str, ...]) -> str:
    return f"all code in {', '.join(places)}"
