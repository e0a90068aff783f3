"""Transfers directories between nodes: the files of tasks, their results and their checkpoints."""
