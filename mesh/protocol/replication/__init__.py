"""Signed logs, shared memory and anti-entropy."""
