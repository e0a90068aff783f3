"""The bridge between a Hive Mind (claude-flow 2 or ruflo 3) and a node. The entry point is the `bridge` module."""
