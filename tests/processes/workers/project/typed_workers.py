"""A typed worker for `test_behaviours.py`, and its models."""

from dataclasses import dataclass
from datetime import date

from pydantic import BaseModel

from zenmesh.agent import Failed, Task


class Ticket(BaseModel):
    id: int


@dataclass
class Reply:
    text: str
    day: date


class Declined(Failed):
    pass


async def billing(task: Task, ticket: Ticket) -> Reply:
    """Answer a ticket."""
    if not ticket.id:
        raise Declined("id: no such ticket")
    return Reply(f"#{ticket.id} from {task.caller}", date(2026, 1, 2))
