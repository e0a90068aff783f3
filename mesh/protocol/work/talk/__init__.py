"""The borrower's side of conversations: listing them, steering their agents, and following reviews."""
