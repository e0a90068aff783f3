"""Personal files: the instructions, skills, sub-agents and commands that a user can opt to send with tasks.

    the settings file ──► sending ──► one directory in the chunk store ──► receiving ──► the agent's own locations

The directory layout is the same for all agents. `rules` defines what it may contain, and both the borrower and the
lender enforce those rules.

    instructions/*.md    skills/NAME/…    subagents/NAME.md    commands/**/NAME.md

This package is internal. docs/reference/stability.md lists the stable names.
"""
