"""The lender's audit log: who ran what with its API key, and what each agent did."""
