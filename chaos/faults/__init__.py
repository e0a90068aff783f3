"""Injects a scenario's faults into the simulator: crashes, network failures and Byzantine members."""
