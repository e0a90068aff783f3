"""Failure detection, and backups that replace a queen."""
