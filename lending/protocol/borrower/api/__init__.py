"""Handles clients' requests about tasks, such as submit, show, wait, cancel and retry, and builds the replies.

The requests are declared in `lending.protocol.commands`.
"""
