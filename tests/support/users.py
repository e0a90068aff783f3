"""A scripted user of the slash commands that chat and editor share."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

from zenmesh import Conversation
from zenmesh.coding.conversation.commands import COMMANDS


def typed(conversation: Conversation, name: str, line: str, *answers: str) -> str:
    """Run a command, and return all that it shows.

    The user chooses the option that is among `answers`, and types "Her words" when asked for text.
    """

    async def choose(question: str, options: list[str], careful: bool = False) -> int | None:
        return next((at for at, option in enumerate(options) if option in answers), None)

    user = Mock(choose=choose, edit=AsyncMock(return_value="Her words"), busy=nullcontext, terminal=nullcontext)
    asyncio.run(COMMANDS[name].run(user, conversation, line))
    return str(user.mock_calls)
