"""Replication of a queen's borrowed work to its backups, so that a backup can continue it after a failover."""
