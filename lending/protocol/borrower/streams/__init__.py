"""Receives and stores the streams that agents write, and serves them to clients."""
