"""Records the outcomes that a task's function receives, and gives them to later attempts in the same order.

The history, the rules for retries and the stored form of exceptions belong here. The kinds of step are in `steps`.
"""
