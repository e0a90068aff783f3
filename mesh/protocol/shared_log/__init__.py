"""The replicated log that stores a fleet's shared tasks. `service.py` describes how its parts fit together."""
