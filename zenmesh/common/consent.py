"""Distinguish an agent's questions from consent prompts, in which the user's own node asks for a permission."""

CONSENT = "allow-"  # the ID prefix of a consent prompt
DURABLE = "ask-"  # the ID prefix of a question from `task.ask`, which the node stores
