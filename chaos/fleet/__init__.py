"""The simulated fleet: hosts with one secret and empty disks, which must found exactly one federation."""
