"""The parts of a lender: its agents, who may have them, their runs, and what it keeps for borrowers."""
