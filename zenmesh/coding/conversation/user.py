"""The interface that commands use to interact with the user of a chat or editor. All text is plain, not markup."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Protocol, TypeVar

from zenmesh.client.async_client import in_thread

if TYPE_CHECKING:
    from zenmesh.files import Change

T = TypeVar("T")


class User(Protocol):
    """Displays output and asks questions. Frontends implement this, and `commands.py` contains the logic."""

    def tell(self, text: str, *, warning: bool = False) -> None: ...

    def quote(self, text: str) -> None:
        """Show a message or a program's output verbatim."""

    def done(self, summary: str, changes: Sequence[Change] = (), commits: Sequence[tuple[str, str]] = ()) -> None: ...

    def busy(self, activity: str) -> AbstractContextManager[None]: ...

    def terminal(self) -> AbstractAsyncContextManager[bool]:
        """Give git control of the terminal during the block. Yields False if there is no terminal."""

    async def choose(self, question: str, options: Sequence[str], *, careful: bool = False) -> int | None:
        """Ask the user to choose an option, and return its index, or None if the user declines.

        If `careful` is true, the default answer is to decline.
        """

    async def edit(self, what: str, text: str) -> str:
        """Let the user edit a text. Return "" if the user cancels or the frontend does not support editing."""

    async def show_diff(self, path: str) -> None:
        """Show the unapplied changes to files whose names contain `path`."""

    async def apply(self, paths: Sequence[str], conflicts: bool) -> None:
        """Apply the unapplied changes, using this frontend's usual review step."""


async def waiting(user: User, activity: str, work: Callable[[], T]) -> T:
    with user.busy(activity):
        return await in_thread(work)


async def approved(user: User, what: str, text: str, question: str, *, careful: bool = False) -> str:
    """Show `text` for the user to accept or edit. Return the accepted text, or "" if the user declines."""
    while text:
        user.quote(text)
        if (chosen := await user.choose(question, ["Yes", f"Edit the {what}"], careful=careful)) != 1:
            return text if chosen == 0 else ""
        text = await user.edit(what, text)
    return ""
