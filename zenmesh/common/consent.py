"""Distinguish consent prompts from the user's own node, which grant a permission, from an agent's questions."""

CONSENT = "allow-"  # the ID prefix of a consent prompt
