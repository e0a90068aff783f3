"""The borrower's side of booking negotiation: offers, bookings, and their effect on queued tasks."""
