"""The lender's side of booking negotiation: when its agents are free, and the time windows it has promised."""
