"""The borrower's services: its tasks, their queue and archive, and the operations on them."""
