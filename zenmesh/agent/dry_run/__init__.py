"""Tries code on a copy of a task's stored steps, and stops where it would do something new.

A dry run is an ordinary attempt, so it has the same warnings and failures. Only its node and its hooks differ.
"""
