"""The lender's copy of the personal files, and the links to it from the places where an agent looks."""

from __future__ import annotations

from zenmesh.presets.preset import Places

DIRECTORY = "personal"  # beside the sockets, where the agent cannot write
INSTRUCTIONS = "instructions.md"  # all instructions in one file, beside the directories of the other kinds


def links_of(places: Places) -> dict[str, str]:
    """Return each place with its target, relative to the directory of the sockets."""
    names = {places.instructions: INSTRUCTIONS, places.skills: "skills"}
    names |= {places.subagents: "subagents", places.commands: "commands"}
    return {place: f"{DIRECTORY}/{name}" for place, name in names.items() if place}
