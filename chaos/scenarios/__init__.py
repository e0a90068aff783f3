"""What a run does: the scenario format, the named scenarios, and the generator of random ones."""
