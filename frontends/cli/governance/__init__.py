"""Commands for membership, tickets, proposals and votes."""
