"""The messages that nodes send each other about leases and tasks, and who may send each one.

Backups, hosted agents, migration and shared tasks declare their own messages, in their folders.
"""
