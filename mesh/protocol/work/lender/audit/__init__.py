"""The lender's record of who ran what on her key, and of what each agent did."""
