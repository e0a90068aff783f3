"""The messages that clients send to tasks, and that workers read with `task.receive`."""
