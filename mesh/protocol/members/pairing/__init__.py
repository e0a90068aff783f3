"""Pairing: a member sends a ticket to a new machine after both operators have compared a short code."""
