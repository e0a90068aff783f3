"""Import a conversation from the user's local coding agent to a lender's agent, and export it back.

    local transcript ──read──► messages ──mask──► new transcript ──► the first turn's checkpoint
    new local transcript ◄──quote── messages ◄──read── the last turn's checkpoint

Transcript records are never copied. Readers extract only message text, and writers create each record from scratch.
Tool results, instructions, account data and settings therefore cannot leak, and a conversation can move between any
two supported agents. The presets implement the transcript formats.

This package is internal, except for the names that docs/reference/stability.md lists.
"""
