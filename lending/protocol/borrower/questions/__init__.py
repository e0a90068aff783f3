"""Durable questions, which a worker asks with `task.ask`. They stay open while the task is not running."""
