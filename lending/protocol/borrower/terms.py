"""The settings of a task that a 0.9 borrower does not know.

Most tasks have none, and share `NO_TERMS`. An older node would drop the others, so a task that has any is refused
while such a node could take it over.
"""

from __future__ import annotations

from msgspec import Struct


class Terms(Struct, frozen=True, array_like=True, kw_only=True):
    """Part of a TASK record. New fields must be appended."""

    user: str = ""  # the person for whom the task was submitted, as its submitter claims
    schema: str = ""  # the hash of the schema that its lender must honor, in hexadecimal
    caller: bytes = b""  # at the owner of a hosted agent: the ID of the swarm whose request the task serves


NO_TERMS = Terms()
