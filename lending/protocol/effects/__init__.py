"""The I/O that the protocol requests from its runtime, and the events with which the runtime responds.

These values never leave the machine. Messages between nodes are in `messages`.
"""
