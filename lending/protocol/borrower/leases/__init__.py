"""How a borrower obtains agents: lenders' offers, the choice of a lender, lease requests, renewals and bookings."""
