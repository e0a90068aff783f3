"""A node's durable state: journal, sealed files, crash recovery and scrub.

All disk access goes through `files.FileSystem`. So the same code runs on a POSIX disk in the daemon and on a
simulated disk, which tears writes, corrupts data, fills up and gets lost.
"""
