"""The git layer for task files: running git, git objects, ignore rules, and the commits that are transferred."""
