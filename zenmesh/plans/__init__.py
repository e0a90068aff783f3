"""Plans at the client: reading the file, choosing the files of its steps, and following a run."""
