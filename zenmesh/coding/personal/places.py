"""Defines where a lender stores a borrower's personal files, and the symlinks that expose them to an agent."""

from __future__ import annotations

from zenmesh.coding.presets.preset import Places

DIRECTORY = "personal"  # next to the sockets, where the agent cannot write
INSTRUCTIONS = "instructions.md"  # all instructions in one file, next to the directories for the other kinds


def links_of(places: Places) -> dict[str, str]:
    """Return the symlinks to create so that an agent finds the borrower's personal files.

    Each key is a path where the agent looks for files, and its value is the symlink's target. Targets are relative to
    the directory that contains the agent's sockets.
    """
    names = {places.instructions: INSTRUCTIONS, places.skills: "skills"}
    names |= {places.subagents: "subagents", places.commands: "commands"}
    return {place: f"{DIRECTORY}/{name}" for place, name in names.items() if place}
