"""A node's durable state: journal, sealed files, crash recovery and scrub.

All disk access goes through `files.FileSystem`, so the same code runs on a POSIX disk in the daemon and on a
simulated disk that injects torn writes, corruption, full disks and total loss.
"""
