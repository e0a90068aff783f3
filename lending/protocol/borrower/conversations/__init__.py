"""The borrower's side of conversations: listing them, steering their agents, and rewinding them."""
