"""The pure protocol of leases, tasks and migration. `application.py` adds its services to a node."""
