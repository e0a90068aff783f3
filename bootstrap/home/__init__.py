"""The files of a node: keys, configuration and stored state."""
