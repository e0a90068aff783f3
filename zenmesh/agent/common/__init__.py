"""Small helpers for the worker library, which know nothing about tasks."""
