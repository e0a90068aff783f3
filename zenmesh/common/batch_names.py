"""The words by which a node and a running batch understand each other."""

BATCH_CANCELLED = "its batch was cancelled"  # the error of each task that `task/cancel-batch` has ended
