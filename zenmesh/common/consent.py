"""Tells the questions of the user's own node from those of an agent. A yes to one of them grants a right."""

CONSENT = "allow-"  # begins the id of such a question
