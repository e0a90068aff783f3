"""The borrower's side of conversations: listing them, rewinding them, and passing state to their next turn."""
