"""The state of one attempt at a task: its lifetime, its requests to the borrower, its stream and its suspension."""
