"""The front ends for coding agents.

chat/   `zenmesh chat`, in the terminal
acp/    `zenmesh acp`, for editors
cli/    their commands, and those for conversations, changes, plans, pull requests, reviews and projects
"""
