"""The parts of a lender: agents, access rules, runs, and the state kept for borrowers."""
