"""The messages that clients send to tasks, and that workers take with `task.receive`."""
