"""Runs many seeds in search of a violation, and shrinks a failing scenario."""
