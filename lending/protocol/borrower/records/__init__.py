"""What a borrower knows about each task and its attempts, and the store that persists and archives those records."""
