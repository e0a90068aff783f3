"""Changes that other swarms request to a lender's own project.

The project's owner reviews and applies such a change, so it reuses much of the borrower's code.
"""
