"""A package whose data file a worker reads through `importlib.resources`."""
