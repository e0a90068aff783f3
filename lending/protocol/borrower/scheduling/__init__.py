"""Takes a task from the queue to its end: assigns it to a lease, handles the lender's reports, and retries it.

Start at `tasks.py`. Delays, deadlines, budgets and the cleanup after a cancellation belong here too.
"""
