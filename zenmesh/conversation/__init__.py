"""Owns a conversation. A front end shows what this package tells and asks, and decides nothing.

opening.py        begins or resumes one, with the user's settings (settings.py) and the agents on offer (offers.py)
conversation.py   sends turns, and takes their work. notes.py and project.py say what a later turn keeps
mentions.py       asks about files that a prompt names, or that hold instructions, and that would stay at home
commands.py       the slash commands of chat and editor, which reach the user through user.py
committing.py     `/commit`, with the agent's draft (drafts.py) and the user's hooks (hooks.py)
publishing.py     `/pr`. Like `--pr`, it goes through pulls/
feedback.py       `/pr fix`. Like the output of a hook, its message travels as a value of words.py

Only `zenmesh.Conversation` is stable: see docs/reference/stability.md.
"""
