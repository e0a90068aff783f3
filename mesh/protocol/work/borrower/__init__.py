"""The parts of the borrower: its tasks, their queue and archive, and the operations on them."""
