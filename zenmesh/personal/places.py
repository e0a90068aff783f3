"""Locates the lender's copy of a borrower's personal files, and the symlinks through which an agent finds them."""

from __future__ import annotations

from zenmesh.presets.preset import Places

DIRECTORY = "personal"  # next to the sockets, where the agent cannot write
INSTRUCTIONS = "instructions.md"  # all instructions in one file, next to the directories for the other kinds


def links_of(places: Places) -> dict[str, str]:
    """Map each symlink location to its target, relative to the socket directory."""
    names = {places.instructions: INSTRUCTIONS, places.skills: "skills"}
    names |= {places.subagents: "subagents", places.commands: "commands"}
    return {place: f"{DIRECTORY}/{name}" for place, name in names.items() if place}
