"""The requests that clients send to their node about agents, tasks, plans and reviews.

Each class declares an API operation and its fields. Most handlers are in `borrower.api`.
"""
