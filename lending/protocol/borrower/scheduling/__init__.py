"""A task's way from the queue to its end: assigning it to a lease, handling the lender's reports, and retrying it.

Delays, budgets and the cleanup after a cancellation belong here too.
"""
