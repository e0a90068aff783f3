"""The data that tasks leave behind: its disk quota at a lender, and its deletion at both lender and borrower."""
