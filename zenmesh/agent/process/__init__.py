"""The worker process: its connection to the node, its event loop and threads, and how it reports a task's outcome.

A shared process runs many tasks concurrently. The code that keeps those tasks apart belongs here too.
"""
