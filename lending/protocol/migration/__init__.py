"""Moves of runs and conversations from one lender to another."""
