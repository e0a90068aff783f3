"""A module that `behaviours` imports only while a task is running."""

NAME = "sibling"
