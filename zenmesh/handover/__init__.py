"""Moves a conversation from the user's own coding agent to a lender, and back.

    local transcript ──read──► messages ──mask──► new transcript ──► the first turn's checkpoint
    new local transcript ◄──quote── messages ◄──read── the last turn's checkpoint

No record of a transcript is ever copied. A reader takes only the texts of messages, and a writer makes each record
anew. So tool results, instructions, account data and settings have no way across, and each program can continue the
conversation of another. The presets have the formats.

This package is internal, except for the names that docs/reference/stability.md lists.
"""
