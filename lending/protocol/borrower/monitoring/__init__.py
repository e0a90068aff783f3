"""What a borrower tells its operator about tasks: metrics, log fields and notifications."""
