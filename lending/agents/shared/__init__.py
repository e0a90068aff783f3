"""Shared processes, which run many tasks of one borrower concurrently.

slot.py       one slot: an ordinary agent to the node, with new directories for each task
process.py    the process behind `concurrency` slots
suspects.py   how the task that keeps ending a process is found
dialogue.py   the form of the `lines` contract in which every message names its task
alone.py      the extra process for tasks that must not have neighbours
"""
