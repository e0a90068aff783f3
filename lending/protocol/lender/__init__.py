"""The lender's services: agents, access rules, runs, and the state kept for borrowers."""
