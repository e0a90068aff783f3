"""The user of a chat or an editor, as a command reaches her. No text that she is given is markup."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Protocol, TypeVar

from zenmesh.client.async_client import in_thread

if TYPE_CHECKING:
    from zenmesh.files import Change

T = TypeVar("T")


class User(Protocol):
    """Shows and asks. A front end implements this, and `commands.py` decides."""

    def tell(self, text: str, *, warning: bool = False) -> None: ...

    def quote(self, text: str) -> None:
        """Show a message or a program's output as it is."""

    def done(self, summary: str, changes: Sequence[Change] = (), commits: Sequence[tuple[str, str]] = ()) -> None: ...

    def busy(self, activity: str) -> AbstractContextManager[None]: ...

    def terminal(self) -> AbstractAsyncContextManager[bool]:
        """Leave the terminal to git during the block. Yields False if there is none."""

    async def choose(self, question: str, options: Sequence[str], *, careful: bool = False) -> int | None:
        """Return the index of her choice, or None if she declines. With `careful`, declining is the default."""

    async def edit(self, what: str, text: str) -> str:
        """Let her change a text. Return nothing if she gives up, or cannot type here."""

    async def show_diff(self, path: str) -> None:
        """Show the work that her files lack, in the files whose names contain `path`."""

    async def apply(self, paths: Sequence[str], conflicts: bool) -> None:
        """Apply that work, with the review that is usual in this front end."""


async def waiting(user: User, activity: str, work: Callable[[], T]) -> T:
    with user.busy(activity):
        return await in_thread(work)


async def approved(user: User, what: str, text: str, question: str, *, careful: bool = False) -> str:
    """Show a text until the user accepts it, and return it with her edits. Return nothing if she declines."""
    while text:
        user.quote(text)
        if (chosen := await user.choose(question, ["Yes", f"Edit the {what}"], careful=careful)) != 1:
            return text if chosen == 0 else ""
        text = await user.edit(what, text)
    return ""
