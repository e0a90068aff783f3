"""Checks PBFT and governance: votes, decided blocks, view changes, tallies and convictions."""
