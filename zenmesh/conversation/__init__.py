"""Conversation logic shared by all frontends, which only display its output and relay its questions.

opening.py        starts or resumes a conversation, using the user's settings (settings.py) and offers (offers.py)
conversation.py   sends turns and applies their changes. notes.py and project.py define what later turns inherit
mentions.py       asks about mentioned files and instruction files that would otherwise not be sent
commands.py       the slash commands of the chat and editors, which interact with the user through user.py
committing.py     `/commit`, with a message drafted by the agent (drafts.py) and the user's hooks (hooks.py)
publishing.py     `/pr`, which uses pulls/, as does `--pr`
feedback.py       `/pr fix`. Its prompt, like a hook's output, is passed as the message type in words.py

Only `zenmesh.Conversation` is stable: see docs/reference/stability.md.
"""
