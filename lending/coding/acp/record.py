"""The adapter's record of a conversation. It is stored next to the agent's history and transferred with it."""

from __future__ import annotations

from pathlib import Path

import msgspec

from lending.coding.acp.process import TurnFailed

RECORD = ".zenmesh-conversation.json"


class Record(msgspec.Struct):
    """The conversation state that the adapter saves between turns."""

    session: str = ""
    turns: int = 0  # the number of turns that have ended
    unfinished: str = ""  # the task of a turn that has not ended
    last: str = ""  # the task of the last turn: an agent may finish a turn that its node considers lost
    model: str = ""  # the borrower's choice. Agents forget the model and the effort when they load a session
    effort: str = ""
    planning: bool = False  # the task `last` is in plan mode
    # The repository requires an initial plan; after that, the borrower's node tracks plan mode.
    owes_plan: bool = False
    notes: list[str] = []  # notes held for the next prompt, because the last one was a slash command
    heard: dict[str, str] = {}  # the start of each message that the agent received in the task `last`, by message ID
    personal: str = ""  # the version of the borrower's personal files. An agent reads them only when it starts
    # The last turn's prefix. An agent receives its tools only at startup, so a change restarts it.
    memory_prefix: str = ""
    start_in: str = ""  # the session's working directory, relative to the task directory
    project_tools: bool = False  # whether the last turn had the project tools; a change restarts the agent

    @property
    def has_tools(self) -> bool:
        return bool(self.memory_prefix) or self.project_tools

    @classmethod
    def load(cls, home: str) -> Record:
        """Read the record from an agent's home, or create a new one. Raises TurnFailed."""
        try:
            return msgspec.json.decode(Path(home, RECORD).read_bytes(), type=cls)
        except FileNotFoundError:
            return cls()
        except (OSError, ValueError):
            raise TurnFailed(
                "an earlier turn corrupted this conversation's record: start a new conversation"
            ) from None

    def save(self, home: str) -> None:
        """Atomically write this record to an agent's home."""
        new = Path(home, f"{RECORD}.new")
        new.write_bytes(msgspec.json.encode(self))
        new.replace(Path(home, RECORD))
