"""Directories as manifests and chunks: read them from disk, store them, and write them back."""
