"""The first phase of every federation: its creator signs all blocks, until it transfers governance to the queens."""
